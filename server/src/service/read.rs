//! Reads the state for a caller: the read barrier, and scans on low-priority threads.

use std::io;

use campanile_model::Code;
use campanile_seam::{self as seam};
use campanile_store::{StoreResult, View};

use super::Service;
use super::scan_limiter::Permit;
use crate::error::{ServiceError, ServiceResult};

/// Whether a read must see every write acknowledged before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Consistency {
    #[default]
    Linearizable,
    Stale,
}

impl Service {
    /// Waits until [`Service::view`] shows every write acknowledged before this call. A stale read waits only for a
    /// level that this build serves.
    pub async fn barrier(&self, consistency: Consistency) -> ServiceResult<()> {
        if consistency == Consistency::Stale && self.replica.levels().is_served() {
            return Ok(());
        }
        Ok(self.replica.read_barrier().await?)
    }

    /// Runs a scan on the low-priority threads, so that it delays neither requests nor consensus. Namespaces take
    /// turns.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        namespace: &str,
        read: impl FnOnce(&View) -> ServiceResult<T> + Send + 'static,
    ) -> ServiceResult<T> {
        let Some(permit) = self.scan_limiter.acquire(namespace).await else {
            return Err(ServiceError::new(Code::Overloaded, "too many list requests are in progress; try again later"));
        };
        self.read_with_permit(permit, read)
            .await
            .map_err(|error| ServiceError::new(Code::Internal, error.to_string()))?
    }

    /// Like [`Self::read`], for the node's background work. Waits for a permit indefinitely, so an error is never mere
    /// overload.
    pub(super) async fn read_in_background<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View) -> StoreResult<T> + Send + 'static,
    ) -> StoreResult<T> {
        loop {
            if let Some(permit) = self.scan_limiter.acquire("").await {
                return self.read_with_permit(permit, read).await?;
            }
        }
    }

    async fn read_with_permit<T: Send + 'static>(
        &self,
        permit: Permit,
        read: impl FnOnce(&View) -> T + Send + 'static,
    ) -> io::Result<T> {
        let view = self.view();
        let work = async move {
            seam::simulate_list_latency().await;
            let result = read(&view);
            drop(permit);
            result
        };
        self.scan_threads.run(work).await
    }

    pub fn view(&self) -> View {
        self.replica.store().view()
    }
}
