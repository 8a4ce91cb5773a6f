//! Reads a classic or a quorum queue. The broker keeps the position: a message stays until it is acknowledged.
//!
//! A message that is held for long returns to its queue, and a quorum queue drops it after 20 deliveries. So none is
//! requeued on purpose, and the reader takes only as many as there is room for.

use std::collections::VecDeque;
use std::time::Duration;

use campanile_model::SourcePosition;
use campanile_seam::broker::{Call, Message, Reader, Subscription};
use futures::StreamExt;
use lapin::Consumer;
use lapin::message::Delivery;
use lapin::options::{BasicAckOptions, BasicRejectOptions};
use lapin::types::{FieldTable, ShortString};

use super::message::message_of;
use super::{Link, next_delivery};
use crate::support::{Checks, PREFETCH, cannot, next_of, single_partition};

pub(super) fn reader(link: Link, subscription: Subscription) -> Box<dyn Reader> {
    Box::new(QueueReader {
        link,
        name: subscription.client_id,
        consumer: None,
        taken: VecDeque::new(),
        returned: Vec::new(),
        rejected: Vec::new(),
        count: subscription.position.as_ref().map_or(0, next_of),
        lag: 0,
        checks: Checks::default(),
    })
}

struct QueueReader {
    link: Link,
    name: String,
    /// With its prefetch count, which cannot change. `None` while there is no room.
    consumer: Option<(Consumer, u16)>,
    /// What earlier consumers had received when they were cancelled.
    taken: VecDeque<Delivery>,
    /// The tags of the messages that were returned, until they are acknowledged or rejected.
    returned: Vec<u64>,
    rejected: Vec<u64>,
    count: u64,
    lag: u64,
    checks: Checks,
}

impl QueueReader {
    async fn cancel(&mut self) -> lapin::Result<()> {
        let Some((mut consumer, _)) = self.consumer.take() else { return Ok(()) };
        self.link.channel.basic_cancel(consumer.tag(), Default::default()).await?;
        while let Some(delivery) = consumer.next().await {
            self.taken.push_back(delivery?);
        }
        Ok(())
    }

    async fn consume(&mut self, prefetch: u16) -> lapin::Result<()> {
        let Link { channel, queue, .. } = &self.link;
        channel.basic_qos(prefetch, Default::default()).await?;
        let tag = ShortString::truncated(self.name.clone());
        let consumer = channel.basic_consume(queue.clone(), tag, Default::default(), FieldTable::default()).await?;
        self.consumer = Some((consumer, prefetch));
        Ok(())
    }
}

impl Reader for QueueReader {
    fn next(&mut self, wait: Duration) -> Call<'_, Option<Message>> {
        Box::pin(async move {
            let delivery = match (self.taken.pop_front(), &mut self.consumer) {
                (None, Some((consumer, _))) => next_delivery(consumer, wait).await?,
                (taken, _) => taken,
            };
            let Some(delivery) = delivery else { return Ok(None) };
            self.returned.push(delivery.delivery_tag);
            self.count += 1;
            Ok(Some(message_of(delivery)))
        })
    }

    fn position(&mut self) -> Call<'_, SourcePosition> {
        Box::pin(async move {
            if self.checks.is_due() {
                self.lag = self.link.message_count().await?;
            }
            Ok(single_partition(String::new(), self.count, self.lag))
        })
    }

    fn acknowledge(&mut self) -> Call<'_, ()> {
        Box::pin(async move {
            let channel = &self.link.channel;
            for tag in std::mem::take(&mut self.rejected) {
                channel.basic_reject(tag, BasicRejectOptions { requeue: false }).await.map_err(cannot("reject"))?;
            }
            let Some(last) = std::mem::take(&mut self.returned).pop() else { return Ok(()) };
            channel.basic_ack(last, BasicAckOptions { multiple: true }).await.map_err(cannot("acknowledge"))
        })
    }

    fn reject_last(&mut self) {
        self.rejected.extend(self.returned.pop());
    }

    fn limit(&mut self, room: usize) -> Call<'_, usize> {
        Box::pin(async move {
            let room = room.min(PREFETCH.into()) as u16;
            if self.consumer.as_ref().is_some_and(|(_, prefetch)| room < *prefetch || room / 2 >= *prefetch) {
                self.cancel().await.map_err(cannot("cancel the consumer"))?;
            }
            if self.consumer.is_none() && self.taken.is_empty() && room > 0 {
                self.consume(room).await.map_err(cannot("read the queue"))?;
            }
            Ok(self.taken.len())
        })
    }

    fn close(&mut self) -> Call<'_, ()> {
        Box::pin(self.link.close())
    }
}
