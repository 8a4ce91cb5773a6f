//! Sends the mail of an alert under the network rules of webhooks, and provides its password or access token.

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, PoisonError};

use campanile_model::secrets::reference;
use lru::LruCache;

use super::Http;
use super::oauth2::Credentials;
use crate::egress::{Login, LoginPause, Mail, MailServer, Refusal, Refusals};

/// How many accounts keep their pause. The least recently used one is evicted.
const MAX_ACCOUNTS: NonZeroUsize = NonZeroUsize::new(4096).expect("it is not zero");

/// All that decides whether a login succeeds. A correction of any of it is tried without a pause.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Account {
    namespace: String,
    origin: String,
    user: String,
    password: String,
    client: Option<Credentials>,
}

pub(super) struct LoginPauses(Mutex<LruCache<Account, Arc<LoginPause>>>);

impl Default for LoginPauses {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(MAX_ACCOUNTS)))
    }
}

impl LoginPauses {
    fn of(&self, account: &Account) -> Arc<LoginPause> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_ref(account, Arc::default).clone()
    }
}

impl Http {
    pub async fn mail(&self, namespace: &str, url: &str, mail: &Mail<'_>) -> Result<Refusals, Refusal> {
        let server = MailServer::parse(url)?;
        let custom = self.clients_for(namespace, false)?;
        let clients = custom.as_ref().unwrap_or(&self.clients);
        let Some(account) = self.account(namespace, server.origin(), mail)? else {
            return mail.send(&clients.connector, &server, None).await;
        };
        let pause = self.login_pauses.of(&account);
        if mail.is_test {
            pause.end().await;
        }
        pause.check().await?;
        let token = match &account.client {
            Some(credentials) => Some(self.token(clients, credentials).await.map_err(|failure| failure.error)?),
            None => None,
        };
        let secret = token.as_ref().map_or(account.password.as_str(), |token| token.value.as_str());
        let login = Login { user: &account.user, secret, is_token: token.is_some(), pause: &pause };
        let sent = mail.send(&clients.connector, &server, Some(&login)).await;
        if let Some(token) = &token
            && sent.is_err()
            && pause.check().await.is_err()
        {
            token.mark_refused();
        }
        sent
    }

    fn account(&self, namespace: &str, origin: String, mail: &Mail<'_>) -> Result<Option<Account>, String> {
        let Some(user) = mail.settings.username.clone() else { return Ok(None) };
        let password = match mail.settings.password.as_deref().and_then(reference) {
            Some(name) => self.secrets.value_for(namespace, name, &origin)?,
            None => String::new(),
        };
        let client = match &mail.settings.oauth2 {
            Some(oauth2) => {
                let secret = self.secrets.client_secret(namespace, &origin, oauth2)?;
                Some(Credentials::new(namespace, false, oauth2, &secret))
            }
            None => None,
        };
        Ok(Some(Account { namespace: namespace.to_owned(), origin, user, password, client }))
    }
}
