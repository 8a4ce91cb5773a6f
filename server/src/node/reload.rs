//! Passes the settings that can change while a node runs to the components that use them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use campanile_model::{AllowedCommands, NodeInfo, ZONE_LABEL};
use tokio::sync::watch;

use super::config::NodeConfig;
use crate::executor::ExecutorSettings;

pub(super) struct Reloadable {
    pub delivery_weight: Arc<AtomicU16>,
    pub executor: watch::Sender<ExecutorSettings>,
    pub info: watch::Sender<NodeInfo>,
}

impl Reloadable {
    pub fn new(config: &NodeConfig) -> Self {
        let api = config.replica.api_advertise.clone();
        let preferred_zone = config.preferred_zone.clone();
        let info = watch::Sender::new(NodeInfo {
            api,
            preferred_zone,
            writes_backups: config.backups.is_some(),
            ..NodeInfo::default()
        });
        let settings = Self { delivery_weight: Arc::default(), executor: watch::Sender::default(), info };
        settings.set(config);
        settings
    }

    pub fn set(
        &self,
        NodeConfig { delivery_weight, labels, commands, load_check, handler_slots, slots_by_handler, .. }: &NodeConfig,
    ) {
        self.delivery_weight.store(*delivery_weight, Ordering::Relaxed);
        self.info.send_modify(|info| {
            info.zone = labels.get(ZONE_LABEL).cloned();
            info.labels = Some(labels.clone());
            info.commands = Some(commands.as_ref().map_or_else(AllowedCommands::default, |commands| AllowedCommands {
                programs: commands.rules.programs.clone(),
                shell: commands.rules.shell,
            }));
        });
        let labels = labels.clone();
        let commands = commands.clone();
        let load_check = load_check.clone();
        self.executor.send_replace(ExecutorSettings {
            labels,
            commands,
            load_check,
            handler_slots: *handler_slots,
            slots_by_handler: slots_by_handler.clone(),
        });
    }
}
