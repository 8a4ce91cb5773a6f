//! The calls of librdkafka that rdkafka has no safe function for.

use std::ffi::CString;
use std::time::Duration;

use rdkafka::ClientContext;
use rdkafka::bindings as c;
use rdkafka::client::Client;

/// Asks one broker for a topic's id, which changes when the topic is created again. Returns `None` if it does not answer
/// in time, or the topic does not exist. Brokers before Kafka 2.8 answer 0.
pub fn topic_id<C: ClientContext>(client: &Client<C>, broker: i32, topic: &str, timeout: Duration) -> Option<u128> {
    let topic = CString::new(topic).ok()?;
    // SAFETY: the client outlives the call, and librdkafka copies the name and the options. Each object that is created
    // here is destroyed once, and the description is read before its event is destroyed. Every pointer that librdkafka
    // may leave null is checked.
    unsafe {
        let queue = c::rd_kafka_queue_new(client.native_ptr());
        let names = c::rd_kafka_TopicCollection_of_topic_names([topic.as_ptr()].as_mut_ptr(), 1);
        let options = c::rd_kafka_AdminOptions_new(client.native_ptr(), c::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_ANY);
        let mut error = [0; 256];
        c::rd_kafka_AdminOptions_set_broker(options, broker, error.as_mut_ptr(), error.len());
        c::rd_kafka_DescribeTopics(client.native_ptr(), names, options, queue);
        c::rd_kafka_AdminOptions_destroy(options);
        c::rd_kafka_TopicCollection_destroy(names);
        let event = c::rd_kafka_queue_poll(queue, timeout.as_millis() as i32);
        c::rd_kafka_queue_destroy(queue);
        event.as_ref()?;
        let read = || {
            let result = c::rd_kafka_event_DescribeTopics_result(event).as_ref()?;
            let mut count = 0;
            let descriptions = c::rd_kafka_DescribeTopics_result_topics(result, &mut count);
            let description = (count == 1).then(|| *descriptions)?;
            c::rd_kafka_TopicDescription_error(description).is_null().then_some(())?;
            let id = c::rd_kafka_TopicDescription_topic_id(description).as_ref()?;
            let [high, low] = [c::rd_kafka_Uuid_most_significant_bits(id), c::rd_kafka_Uuid_least_significant_bits(id)];
            Some(u128::from(high as u64) << 64 | u128::from(low as u64))
        };
        let id = read();
        c::rd_kafka_event_destroy(event);
        id
    }
}

/// Returns a partition's high watermark as of the last fetch, or a negative number before the first. Unlike the end that
/// a reader of committed records can ask for, it counts what lies behind an open transaction.
pub fn high_watermark<C: ClientContext>(client: &Client<C>, topic: &str, partition: i32) -> i64 {
    let Ok(topic) = CString::new(topic) else { return -1 };
    let mut low = -1;
    let mut high = -1;
    // SAFETY: the client, the name and both numbers outlive the call, which only reads the client's memory.
    unsafe { c::rd_kafka_get_watermark_offsets(client.native_ptr(), topic.as_ptr(), partition, &mut low, &mut high) };
    high
}
