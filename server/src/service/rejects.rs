//! Operations on the rejected messages that a source keeps. Repeating one is safe: it removes what it has dealt with.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_model::api::{KeptMessageView, Settled};
use campanile_model::{EventAction, KeptMessage, SourceSpec, limits};
use campanile_store::View;

use super::admission::check_page_size;
use super::tasks::Listed;
use super::{Principal, Service, ServiceResult, op};
use crate::events::message::to_event;

/// Selects a page of a source's kept messages.
pub struct RejectQuery {
    pub namespace: String,
    pub source: String,
    pub id: Option<String>,
    /// The position that the previous page has returned.
    pub from: Option<Vec<u8>>,
    pub max: usize,
}

impl Service {
    /// Lists the kept messages, oldest first.
    pub async fn list_rejected(&self, by: &Principal, query: RejectQuery) -> ServiceResult<Listed<KeptMessageView>> {
        self.authorize(&op::LIST_REJECTED, by, Some(&query.namespace)).await?;
        check_page_size(query.max)?;
        let (_, (messages, next)) = self.read_rejected(query).await?;
        Ok((messages.into_iter().map(view_of).collect(), next))
    }

    /// Reads a page of kept messages with the source's current definition, and accepts those that are events now.
    pub async fn replay_rejected(
        &self,
        by: &Principal,
        query: RejectQuery,
    ) -> ServiceResult<(Settled, Option<Vec<u8>>)> {
        self.authorize(&op::REPLAY_REJECTED, by, Some(&query.namespace)).await?;
        let namespace = query.namespace.clone();
        let source = query.source.clone();
        let (spec, (kept, mut next)) = self.read_rejected(query).await?;
        let mut settled = Settled::default();
        let mut messages = Vec::new();
        let mut bytes = 0;
        for KeptMessage { number, rejection, message } in kept {
            // A compressed message grows.
            if bytes >= limits::PAGE_BYTES {
                next = Some(number.to_be_bytes().to_vec());
                break;
            }
            match to_event(&source, &spec, &message, || rejection.id) {
                Ok(event) => {
                    bytes += event.bytes();
                    messages.push((number, Some(event)));
                }
                Err((_, rejection)) => *settled.left.entry(rejection.message).or_default() += 1,
            }
        }
        let count = messages.len();
        let why = "the namespace's quota does not allow so large a payload, or another request took it";
        self.settle(by, namespace, EventAction::SettleRejected { source, messages }, count, why, &mut settled).await?;
        Ok((settled, next))
    }

    /// Discards a page of kept messages.
    pub async fn purge_rejected(
        &self,
        by: &Principal,
        query: RejectQuery,
    ) -> ServiceResult<(Settled, Option<Vec<u8>>)> {
        self.authorize(&op::PURGE_REJECTED, by, Some(&query.namespace)).await?;
        let namespace = query.namespace.clone();
        let source = query.source.clone();
        let mut settled = Settled::default();
        let (_, (kept, next)) = self.read_rejected(query).await?;
        let count = kept.len();
        let messages = kept.into_iter().map(|kept| (kept.number, None)).collect();
        self.settle(by, namespace, EventAction::SettleRejected { source, messages }, count, "", &mut settled).await?;
        Ok((settled, next))
    }

    async fn read_rejected(&self, query: RejectQuery) -> ServiceResult<(SourceSpec, Listed<KeptMessage>)> {
        let row = self.existing_source(&query.namespace, &query.source).await?;
        let first = row.details.kept.first;
        Ok((row.spec, self.read(&query.namespace.clone(), move |view| read_page(view, &query, first)).await?))
    }
}

fn read_page(view: &View, query: &RejectQuery, first: u64) -> ServiceResult<Listed<KeptMessage>> {
    let from = query.from.as_ref().and_then(|from| from.first_chunk()).map_or(first, |from| u64::from_be_bytes(*from));
    let mut page = Vec::new();
    let mut bytes = 0;
    for kept in view.kept_messages(&query.namespace, &query.source, from) {
        let kept = kept?;
        bytes += kept.message.bytes();
        if page.len() == query.max || (bytes > limits::PAGE_BYTES && bytes > kept.message.bytes()) {
            return Ok((page, Some(kept.number.to_be_bytes().to_vec())));
        }
        page.extend(query.id.as_ref().is_none_or(|id| *id == kept.rejection.id).then_some(kept));
    }
    Ok((page, None))
}

fn view_of(KeptMessage { rejection, message, .. }: KeptMessage) -> KeptMessageView {
    let mut view = KeptMessageView::default();
    view.id = rejection.id;
    view.at = rejection.at;
    view.code = rejection.code;
    view.detail = rejection.detail;
    view.topic = message.topic;
    view.content_type = message.content_type;
    view.truncated = message.is_cut;
    view.headers = message.headers.into_iter().collect();
    match String::from_utf8(message.body) {
        Ok(text) => view.body = Some(text),
        Err(error) => view.body_base64 = Some(STANDARD.encode(error.as_bytes())),
    }
    view
}
