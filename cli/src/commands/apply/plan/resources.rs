//! The part of a plan about brokers, sources and hooks.

use campanile_client::Client;
use campanile_model::{BrokerSpec, Code, Target};

use super::super::super::failure::Failure;
use super::{Action, Plan, SetOptions, Step};
use campanile_definitions::Defined;
use campanile_definitions::Faults;
use campanile_definitions::{Kind, Resource};

impl Plan {
    /// Finds the resources that change, and checks that their brokers and secrets will exist.
    pub(super) async fn compare_resources(
        &mut self,
        client: &Client,
        options: &SetOptions,
        faults: &mut Faults,
    ) -> Result<(), Failure> {
        self.check_brokers(client, faults).await?;
        let has_hooks = self.definitions.resources.keys().any(|(kind, _)| *kind == Kind::Hook);
        let secrets = if has_hooks { client.list_secrets().await? } else { Vec::new() };
        for (key, Defined { value, document }) in &mut self.definitions.resources {
            let old = self.current.resources.get(key);
            match (&mut *value, old) {
                // Unless the file has `paused`, a paused source stays paused.
                (Resource::Source(new), Some(Resource::Source(old))) => {
                    new.paused |=
                        old.paused && document.json().fields().is_some_and(|fields| !fields.contains_key("paused"));
                }
                (Resource::Hook(hook), _) if !secrets.iter().any(|secret| secret.name == hook.secret) => {
                    faults.add_field(document, "secret", "the namespace has no secret of this name; store it first");
                }
                _ => {}
            }
            // A set belongs to one namespace, and a broker to the cluster.
            if key.0 != Kind::Broker {
                options.label(value.labels_mut(), old.map(Resource::labels), document, faults);
            }
            if old == Some(&*value) {
                self.unchanged += 1;
            } else {
                self.steps.push(Step { action: Action::write(old.is_some()), kind: key.0, name: key.1.clone() });
            }
        }
        Ok(())
    }

    /// Reads the cluster's brokers if the files need any, and checks those that sources and tasks name.
    async fn check_brokers(&mut self, client: &Client, faults: &mut Faults) -> Result<(), Failure> {
        let defined = &self.definitions.resources;
        let mut users = Vec::new();
        for Defined { value, document } in defined.values() {
            if let Resource::Source(source) = value {
                users.push((&source.broker, document, "broker"));
            }
        }
        for Defined { value, document } in self.definitions.tasks.values() {
            let published = value
                .spec
                .targets()
                .filter_map(|target| if let Target::Publish(to) = target { Some(to) } else { None });
            users.extend(published.map(|target| (&target.broker, document, "target")));
        }
        let defines_broker = defined.keys().any(|(kind, _)| *kind == Kind::Broker);
        if users.is_empty() && !defines_broker {
            return Ok(());
        }
        let brokers = match client.list_brokers().await {
            // The cluster checks the brokers when the definitions are written.
            Err(error) if !defines_broker && error.code() == Some(Code::Forbidden.as_str()) => return Ok(()),
            brokers => brokers?.into_iter(),
        };
        self.current
            .resources
            .extend(brokers.map(|view| ((Kind::Broker, view.name), Resource::Broker(view.spec.into()))));
        for (name, document, field) in users {
            let key = (Kind::Broker, name.clone());
            let broker = match defined.get(&key).map(|broker| &broker.value).or(self.current.resources.get(&key)) {
                Some(Resource::Broker(broker)) => Some((**broker).clone()),
                _ if self.definitions.has_name(&key) => continue,
                _ => None,
            };
            if let Err(rejection) = BrokerSpec::usable(broker, name, client.namespace()) {
                faults.add_field(document, field, rejection.message);
            }
        }
        Ok(())
    }
}
