//! Finds and calls the plug-in of a run. Nothing here runs in `apply`.

use campanile_model::{Plugin, PluginTarget, PluginVersion};
use campanile_store::View;

#[cfg(feature = "plugins")]
pub use sandbox::Plugins;

/// Returns the version that a target calls, or says that it is not installed.
pub fn find_version(view: &View, namespace: &str, target: &PluginTarget) -> Result<PluginVersion, String> {
    let PluginTarget { name, version, .. } = target;
    let plugin: Option<Plugin> = view.named(namespace, name).map_err(|error| error.to_string())?;
    let plugin = plugin.ok_or_else(|| format!("plug-in {name} is not installed"))?;
    let missing = || format!("version {} of plug-in {name} is not installed", version.as_deref().unwrap_or_default());
    plugin.version(version.as_deref()).cloned().ok_or_else(missing)
}

#[cfg(feature = "plugins")]
mod sandbox {
    use std::collections::BTreeMap;
    use std::num::NonZeroUsize;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, Mutex, OnceLock, PoisonError};

    use campanile_plugins::{Call, Module};
    use campanile_seam::{self as seam, Threads};
    use lru::LruCache;

    use super::*;

    const CACHED_MODULES: NonZeroUsize = NonZeroUsize::new(32).unwrap();

    /// A module that is compiled once, however many calls wait for it.
    type Compiled = Arc<OnceLock<Result<Module, String>>>;

    /// Calls plug-ins, and caches their compiled modules by hash.
    pub struct Plugins {
        /// Low-priority threads, so that a busy plug-in delays no fire.
        threads: Threads,
        modules: Mutex<LruCache<String, Compiled>>,
    }

    /// Stops a call when it is dropped.
    struct StopOnDrop(Arc<AtomicBool>);

    impl Drop for StopOnDrop {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    impl Plugins {
        pub fn new(threads: Threads) -> Self {
            Self { threads, modules: Mutex::new(LruCache::new(CACHED_MODULES)) }
        }

        /// Calls a plug-in, and returns its standard output. Dropping the future stops the call.
        pub async fn call(
            &self,
            view: View,
            namespace: String,
            target: PluginTarget,
            input: Vec<u8>,
            env: BTreeMap<String, String>,
        ) -> Result<Vec<u8>, String> {
            let PluginVersion { name: version, sha256, limits, .. } = find_version(&view, &namespace, &target)?;
            let compiled = {
                let mut modules = self.modules.lock().unwrap_or_else(PoisonError::into_inner);
                modules.get_or_insert(sha256, Compiled::default).clone()
            };
            let stop = StopOnDrop(Arc::default());
            let call = Call { input, env, limits, stop: stop.0.clone() };
            let work = move || {
                let module = compiled.get_or_init(|| {
                    let row =
                        view.plugin_module(&namespace, &target.name, &version).map_err(|error| error.to_string())?;
                    Module::compile(&row.ok_or("the plug-in's module is missing")?.0)
                });
                // A view keeps old rows on disk for as long as it lives.
                drop(view);
                module.as_ref()?.call(call)
            };
            self.threads.run(seam::run_blocking(work)).await.flatten().map_err(|error| error.to_string())?
        }
    }
}
