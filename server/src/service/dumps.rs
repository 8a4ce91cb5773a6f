//! Operations for backups: a node keeps one state readable, and serves its rows in pages.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Instant;

use campanile_model::api::Dump;
use campanile_model::{BackupTarget, Code, Json, Level, codec, limits};
use campanile_seam::{self as seam, Clock};
use campanile_store::View;
use rand::Rng;

use super::{Consistency, Principal, Service, ServiceError, ServiceResult, op};
use crate::executor::backups::BackupWriter;

/// The states of open dumps by their ids, and when each was last read.
type Open = Mutex<BTreeMap<String, (View, Instant)>>;

#[derive(Default)]
pub struct Dumps(Arc<Open>);

fn lock(open: &Open) -> MutexGuard<'_, BTreeMap<String, (View, Instant)>> {
    open.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Closes a dump once it is idle. While it is open, the database cannot discard the rows that it has.
async fn close_when_idle(open: Weak<Open>, id: String, clock: Clock) {
    let idle = limits::DUMP_IDLE.to_std();
    loop {
        clock.sleep(idle / 10).await;
        let Some(open) = open.upgrade() else { return };
        let mut open = lock(&open);
        if open.get(&id).is_none_or(|(_, read_at)| clock.instant() >= *read_at + idle) {
            open.remove(&id);
            return;
        }
    }
}

impl Service {
    /// Returns a state with every acknowledged write, and its description.
    async fn dump(&self) -> ServiceResult<(View, Dump)> {
        self.barrier(Consistency::Linearizable).await?;
        let view = self.view();
        let mut dump = Dump::default();
        dump.id = format!("{:016x}", seam::rng().next_u64());
        dump.cluster_id = self.replica.cluster_id().map(|id| id.to_string()).unwrap_or_default();
        dump.index = view.index();
        dump.level = view.level().0;
        dump.tasks = view.counts()?.tasks;
        dump.created_at = self.clock.now();
        let mut statistics = self.replica.store().statistics().into_iter();
        dump.estimated_rows =
            statistics.find(|statistic| statistic.name == "estimated_rows").map_or(0, |rows| rows.value);
        Ok((view, dump))
    }

    pub async fn open_dump(&self, by: &Principal) -> ServiceResult<Dump> {
        self.authorize(&op::OPEN_DUMP, by, None).await?;
        self.authorize_cluster_change(by).await?;
        self.audit(by, "open_dump", String::new(), &Ok(())).await;
        let (view, dump) = self.dump().await?;
        let mut open = lock(&self.dumps.0);
        let stalest = open.iter().min_by_key(|(_, (_, read_at))| *read_at).map(|(id, _)| id.clone());
        if let Some(id) = stalest.filter(|_| open.len() >= limits::DUMPS) {
            open.remove(&id);
        }
        open.insert(dump.id.clone(), (view, self.clock.instant()));
        seam::spawn(close_when_idle(Arc::downgrade(&self.dumps.0), dump.id.clone(), self.clock.clone()));
        Ok(dump)
    }

    fn dump_not_found(&self) -> ServiceError {
        let message = format!(
            "node {} has no such dump: it has expired, or another node has it; start the backup again",
            self.node
        );
        ServiceError::new(Code::DumpNotFound, message)
    }

    /// Returns an encoded page of a dump.
    pub async fn read_dump(&self, by: &Principal, id: &str, cursor: Vec<u8>) -> ServiceResult<Vec<u8>> {
        self.authorize(&op::READ_DUMP, by, None).await?;
        let view = lock(&self.dumps.0).get_mut(id).map(|(view, read_at)| {
            *read_at = self.clock.instant();
            view.clone()
        });
        let view = view.ok_or_else(|| self.dump_not_found())?;
        let invalid = || ServiceError::field(Code::InvalidField, "page_token", "no page of this dump has this token");
        self.read("", move |_| Ok(codec::encode(&view.dump_page(&cursor)?.ok_or_else(invalid)?, Level::NEWEST))).await
    }

    pub async fn close_dump(&self, by: &Principal, id: &str) -> ServiceResult<()> {
        self.authorize(&op::CLOSE_DUMP, by, None).await?;
        lock(&self.dumps.0).remove(id).map(drop).ok_or_else(|| self.dump_not_found())
    }

    /// Writes the backup of a `backup` task. Dropping the future ends the backup at its next page.
    pub async fn write_backup(
        &self,
        writer: Arc<dyn BackupWriter>,
        task: String,
        target: BackupTarget,
    ) -> Result<Json, String> {
        let (view, dump) = self.dump().await.map_err(ServiceError::detail)?;
        let waiting = Arc::new(());
        let mut cursor = Some(Vec::new());
        let caller = Arc::downgrade(&waiting);
        let mut pages = std::iter::from_fn(move || {
            let from = cursor.take()?;
            if caller.strong_count() == 0 {
                return Some(Err("the attempt was stopped".to_owned()));
            }
            let page = view.dump_page(&from).map_err(|error| error.to_string()).transpose()?;
            Some(page.inspect(|page| cursor.clone_from(&page.next)))
        });
        seam::run_blocking(move || writer.write(&task, &target, &dump, &mut pages))
            .await
            .map_err(|error| error.to_string())?
    }
}
