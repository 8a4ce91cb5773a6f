//! Stores the versions of plug-ins. Modules are only stored here, never parsed or run.

use campanile_model::{Code, Plugin, PluginModule, PluginVersion, Rejection, Reply, Stored, limits};

use super::context::{Apply, ApplyError, ApplyResult, reject};
use crate::schema;

impl Apply<'_> {
    pub fn install_plugin(
        &mut self,
        namespace: &str,
        name: &str,
        version: &PluginVersion,
        module: &PluginModule,
    ) -> ApplyResult {
        self.check_namespace_open(namespace)?;
        let mut plugin: Plugin = self.named_row(namespace, name)?.unwrap_or_default();
        if plugin.version(Some(&version.name)).is_some_and(|installed| installed != version) {
            let message = format!(
                "version {} of {name} is installed with another module, other hooks or other limits; \
                 give this one a new version",
                version.name
            );
            return Err(ApplyError::Rejected(Rejection::new(Code::InvalidField, message).with_field("version")));
        }
        let change = match plugin.version(None) {
            None => Stored::Created,
            Some(current) if current == version => return Ok(Reply::Stored(Stored::Unchanged)),
            Some(_) => Stored::Updated,
        };
        self.check_count::<Plugin>(namespace, change, limits::PLUGINS)?;
        plugin.versions.retain(|(installed, _)| installed != version);
        plugin.versions.insert(0, (version.clone(), self.time));
        if plugin.versions.len() > limits::PLUGIN_VERSIONS
            && let Some((oldest, _)) = plugin.versions.pop()
        {
            self.set_module(namespace, name, &oldest, None);
        }
        self.set_module(namespace, name, version, Some(module));
        schema::set_named_row(self.overlay, namespace, name, Some(&plugin));
        Ok(Reply::Stored(change))
    }

    pub fn delete_plugin(&mut self, namespace: &str, name: &str) -> ApplyResult {
        self.check_namespace(namespace)?;
        let Some(Plugin { versions }) = self.named_row(namespace, name)? else {
            return reject(Code::PluginNotFound, format!("there is no plug-in {name:?}"));
        };
        versions.iter().for_each(|(version, _)| self.set_module(namespace, name, version, None));
        schema::set_named_row::<Plugin>(self.overlay, namespace, name, None);
        Ok(Reply::Stored(Stored::Deleted))
    }

    pub fn delete_plugin_version(&mut self, namespace: &str, name: &str, version: &str) -> ApplyResult {
        self.check_namespace(namespace)?;
        let mut plugin: Plugin = self.named_row(namespace, name)?.unwrap_or_default();
        if let Some(position @ 1..) = plugin.versions.iter().position(|(installed, _)| installed.name == version) {
            self.set_module(namespace, name, &plugin.versions.remove(position).0, None);
            schema::set_named_row(self.overlay, namespace, name, Some(&plugin));
        }
        Ok(Reply::Done)
    }

    fn set_module(&mut self, namespace: &str, plugin: &str, version: &PluginVersion, module: Option<&PluginModule>) {
        let name = schema::module_name(plugin, &version.name);
        schema::set_named_row(self.overlay, namespace, &name, module);
    }
}
