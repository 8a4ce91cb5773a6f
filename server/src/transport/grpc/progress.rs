//! The service `Progress`: one stream that carries many subscriptions.
//!
//! Nothing runs in the background. A subscription reads more only when the client has taken what it read before.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use campanile_model::api::{EventId, RunEvent};
use campanile_model::{Code, limits};
use campanile_proto::v1::progress_watch_request::Request as Command;
use campanile_proto::v1::progress_watch_response::Update as Item;
use campanile_proto::v1::{self as pb, ProgressWatchResponse as Message, progress_server::Progress};
use futures::stream::{self, AbortHandle, BoxStream, SelectAll, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::call::Call;
use super::fields::{optional, text, timestamp};
use super::{Answer, Handlers, runs};
use crate::service::operations as op;
use crate::service::watch::{Subject, Update, Watch};
use crate::service::{ServiceError, ServiceResult};
use crate::transport::common::requests::parse_run;
use crate::transport::common::subscribers::{KEEP_ALIVE, SubscriberSlot};

/// How often an idle stream checks whether the node is stopping.
const TICK: Duration = Duration::from_secs(1);

#[tonic::async_trait]
impl Progress for Handlers {
    type WatchStream = BoxStream<'static, Result<Message, Status>>;

    async fn watch(&self, request: Request<Streaming<pb::ProgressWatchRequest>>) -> Answer<Self::WatchStream> {
        let (call, requests) = Call::of(request)?;
        let session = Session { call, requests, is_open: true, handles: BTreeMap::new(), messages: SelectAll::new() };
        let messages = stream::try_unfold(session, |mut session| async move {
            Ok(session.next().await?.map(|message| (message, session)))
        });
        Ok(Response::new(messages.boxed()))
    }
}

struct Session {
    call: Call,
    requests: Streaming<pb::ProgressWatchRequest>,
    /// The client has not closed its side.
    is_open: bool,
    /// What ends each subscription, by id.
    handles: BTreeMap<String, AbortHandle>,
    /// The messages of all subscriptions.
    messages: SelectAll<BoxStream<'static, Message>>,
}

impl Session {
    /// Returns the next message for the client, or `None` at the end of the stream.
    async fn next(&mut self) -> Result<Option<Message>, Status> {
        let api = self.call.api.clone();
        let keep_alive_at = api.service.clock.instant() + KEEP_ALIVE.to_std();
        while self.is_open || !self.handles.is_empty() {
            if api.service.events.is_closed() {
                let message = "this node is shutting down; resume on another node";
                return Err(ServiceError::new(Code::ShuttingDown, message).into());
            }
            if api.service.clock.instant() >= keep_alive_at {
                return Ok(Some(Message::default()));
            }
            tokio::select! {
                request = self.requests.message(), if self.is_open => match request? {
                    Some(request) => {
                        let id = request.id.clone();
                        let item = self.handle(request).await.unwrap_or_else(|error| Some(Item::Error(error.into())));
                        if item.is_some() {
                            return Ok(Some(Message { id, position: String::new(), update: item }));
                        }
                    }
                    None => self.is_open = false,
                },
                Some(message) = self.messages.next() => {
                    if matches!(message.update, Some(Item::Ended(_) | Item::Error(_))) {
                        self.handles.remove(&message.id);
                    }
                    return Ok(Some(message));
                }
                () = api.service.clock.sleep(TICK) => {}
            }
        }
        Ok(None)
    }

    /// Carries out a request. A new subscription sends its own first message.
    async fn handle(&mut self, request: pb::ProgressWatchRequest) -> ServiceResult<Option<Item>> {
        let pb::ProgressWatchRequest { namespace, id, request } = request;
        if id.len() > limits::SUBSCRIPTION_ID_BYTES {
            let message = format!("the id has {} bytes, the limit is {}", id.len(), limits::SUBSCRIPTION_ID_BYTES);
            return Err(ServiceError::field(Code::LimitExceeded, "id", message));
        }
        match request {
            Some(Command::Subscribe(subscribe)) => {
                // A second subscription with an id replaces the first, so that an error always means that it is over.
                self.unsubscribe(&id);
                if self.handles.len() >= limits::SUBSCRIPTIONS {
                    let message = format!("a stream may have at most {} subscriptions", limits::SUBSCRIPTIONS);
                    return Err(ServiceError::new(Code::LimitExceeded, message));
                }
                let call = self.call.admit_message(&op::RUN_EVENTS, namespace, "").await?;
                let subscription = Subscription::start(call, id.clone(), subscribe).await?;
                let (messages, handle) = stream::abortable(stream::unfold(subscription, Subscription::next));
                self.messages.push(messages.boxed());
                self.handles.insert(id, handle);
                Ok(None)
            }
            Some(Command::Unsubscribe(_)) => {
                self.unsubscribe(&id);
                Ok(Some(Item::Ended(pb::Ended {})))
            }
            Some(Command::Cancel(cancel)) => {
                let call = self.call.admit_message(&op::CANCEL_RUN, namespace, &cancel.run).await?;
                Ok(Some(Item::Cancelled(runs::cancel(&call, &cancel.run, cancel.grace).await?)))
            }
            None => Err(ServiceError::field(Code::InvalidField, "request", "set subscribe, unsubscribe or cancel")),
        }
    }

    fn unsubscribe(&mut self, id: &str) {
        if let Some(handle) = self.handles.remove(id) {
            handle.abort();
        }
    }
}

struct Subscription {
    call: Call,
    id: String,
    watch: Watch,
    slot: SubscriberSlot,
    /// The messages that were read and not sent yet.
    ready: VecDeque<Message>,
    keep_alive_at: Instant,
    is_over: bool,
}

impl Subscription {
    async fn start(call: Call, id: String, request: pb::Subscribe) -> ServiceResult<Self> {
        let subject = match request.subject {
            None => Subject::Namespace,
            Some(pb::subscribe::Subject::Task(task)) => Subject::Task(task),
            Some(pb::subscribe::Subject::Run(run)) => Subject::Run(parse_run(&run)?),
        };
        let after = optional(request.after).map(|after| after.parse::<EventId>()).transpose();
        let after = after.map_err(|error| ServiceError::field(Code::InvalidField, "after", error.to_string()))?;
        let api = &call.api;
        let namespace = call.namespace.clone();
        let slot = api.subscribers.admit(&api.service, &call.caller)?;
        let (watch, current) = api.service.start_watch(&call.caller, namespace, subject, after).await?;
        let keep_alive_at = api.service.clock.instant();
        let position = watch.position;
        let mut subscription = Self { call, id, watch, slot, ready: VecDeque::new(), keep_alive_at, is_over: false };
        // Resuming from here would skip the current state, so only that message has the position.
        subscription.push(current.is_none().then_some(position), Some(Item::Subscribed(pb::Subscribed {})));
        current.into_iter().for_each(|event| subscription.push(Some(event.id), Some(state_change(event))));
        Ok(subscription)
    }

    fn push(&mut self, position: Option<EventId>, update: Option<Item>) {
        self.keep_alive_at = self.call.api.service.clock.instant() + KEEP_ALIVE.to_std();
        self.ready.push_back(Message { id: self.id.clone(), position: text(position), update });
    }

    async fn next(mut self) -> Option<(Message, Self)> {
        while self.ready.is_empty() && !self.is_over {
            if self.watch.is_over {
                self.is_over = true;
                self.push(Some(self.watch.position), Some(Item::Ended(pb::Ended {})));
            } else if let Err(error) = self.read().await {
                self.is_over = true;
                self.push(None, Some(Item::Error(error.into())));
            }
        }
        self.ready.pop_front().map(|message| (message, self))
    }

    async fn read(&mut self) -> ServiceResult<()> {
        let api = self.call.api.clone();
        api.service.clock.sleep(self.slot.pause()).await;
        let updates = tokio::select! {
            updates = api.service.poll_watch(&self.call.caller, &mut self.watch, KEEP_ALIVE) => updates?,
            () = self.call.until_denied() => Vec::new(),
        };
        self.call.recheck()?;
        for update in updates {
            match update {
                Update::State(event) => self.push(Some(event.id), Some(state_change(event))),
                Update::Progress(run, fraction) => {
                    let progress = pb::RunProgress { run: run.to_string(), fraction: fraction.into() };
                    self.push(Some(self.watch.position), Some(Item::Progress(progress)));
                }
            }
        }
        if api.service.clock.instant() >= self.keep_alive_at {
            self.push(Some(self.watch.position), None);
        }
        Ok(())
    }
}

fn state_change(event: RunEvent) -> Item {
    Item::State(pb::StateChange {
        run: event.run.to_string(),
        task: event.task,
        state: runs::state(event.state),
        attempt: event.attempt,
        at: Some(timestamp(event.at)),
        workflow_run: text(event.workflow_run),
    })
}
