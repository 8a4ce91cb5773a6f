//! Turns a delivery into a message.

use campanile_model::Timestamp;
use campanile_seam::broker::Message;
use lapin::message::Delivery;
use lapin::types::{AMQPValue, FieldTable, ShortString};

fn instant(seconds: u64) -> Option<String> {
    let at = Timestamp::from_millis(i64::try_from(seconds).ok()?.checked_mul(1000)?);
    (at <= Timestamp::LAST).then(|| at.to_string())
}

/// Returns a header's value as CloudEvents writes its type. Tables and lists have no such form.
fn header_text(value: &AMQPValue) -> Option<String> {
    Some(match value {
        AMQPValue::LongString(text) => String::from_utf8(text.as_bytes().to_vec()).ok()?,
        AMQPValue::ShortString(text) => text.to_string(),
        AMQPValue::Boolean(value) => value.to_string(),
        AMQPValue::ShortShortInt(value) => value.to_string(),
        AMQPValue::ShortShortUInt(value) => value.to_string(),
        AMQPValue::ShortInt(value) => value.to_string(),
        AMQPValue::ShortUInt(value) => value.to_string(),
        AMQPValue::LongInt(value) => value.to_string(),
        AMQPValue::LongUInt(value) => value.to_string(),
        AMQPValue::LongLongInt(value) => value.to_string(),
        AMQPValue::Float(value) => value.to_string(),
        AMQPValue::Double(value) => value.to_string(),
        AMQPValue::Timestamp(seconds) => instant(*seconds)?,
        _ => return None,
    })
}

pub fn message_of(delivery: Delivery) -> Message {
    let properties = &delivery.properties;
    let text = |value: &Option<ShortString>| value.as_ref().map(ShortString::to_string).filter(|text| !text.is_empty());
    let own = [
        ("content-encoding", text(properties.content_encoding())),
        ("correlation-id", text(properties.correlation_id())),
        ("reply-to", text(properties.reply_to())),
        ("app-id", text(properties.app_id())),
        ("amqp-type", text(properties.kind())),
        ("amqp-timestamp", properties.timestamp().and_then(instant)),
    ];
    let own = own.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let headers = properties.headers().iter().flat_map(FieldTable::inner);
    let headers = headers.filter_map(|(name, value)| Some((name.to_string(), header_text(value)?)));
    Message {
        id: text(properties.message_id()),
        topic: delivery.routing_key.to_string(),
        content_type: text(properties.content_type()),
        headers: own.chain(headers).collect(),
        body: delivery.data,
        ..Message::default()
    }
}
