//! Hand-written OpenAPI schemas for types whose JSON form differs from their Rust fields.

use std::borrow::Cow;

use utoipa::openapi::schema::{AdditionalProperties, KnownFormat, ObjectBuilder, Schema, SchemaFormat, Type};
use utoipa::openapi::{OneOfBuilder, Ref, RefOr};
use utoipa::{PartialSchema, ToSchema};

use crate::api::{EventId, RetryAsked};
use crate::{Json, Millis, NodeId, OccurrenceId, Rate, Ratio, RunId, Schedule, TaskId, Timestamp, Token};

/// Implements the schema of a primitive type, with a description and an example.
macro_rules! primitive {
    ($ty:ty, $kind:expr, $format:expr, $description:literal, $example:expr) => {
        impl PartialSchema for $ty {
            fn schema() -> RefOr<Schema> {
                let format: Option<KnownFormat> = $format;
                ObjectBuilder::new()
                    .schema_type($kind)
                    .format(format.map(SchemaFormat::KnownFormat))
                    .description(Some($description))
                    .examples([serde_json::json!($example)])
                    .into()
            }
        }

        impl ToSchema for $ty {
            fn name() -> Cow<'static, str> {
                Cow::Borrowed(stringify!($ty))
            }
        }
    };
}

primitive!(
    Timestamp,
    Type::String,
    Some(KnownFormat::DateTime),
    "RFC 3339 instant with offset, to the millisecond",
    "2026-12-01T09:00:00Z"
);
primitive!(Millis, Type::String, None, "duration: 500ms, 1.5s, 1h30m, 7d, or ISO 8601 (PT15M)", "60s");
primitive!(TaskId, Type::String, None, "id of a task", "t81923");
primitive!(RunId, Type::String, None, "id of a run", "r91234");
primitive!(OccurrenceId, Type::String, None, "task, nominal instant and origin", "t81923-1763697600000");
primitive!(Token, Type::Integer, Some(KnownFormat::Int64), "fencing token: compare per run", 91234);
primitive!(EventId, Type::String, None, "position of an event in the log", "1234-0");
primitive!(NodeId, Type::Integer, Some(KnownFormat::Int64), "id of a node", 1);
primitive!(Rate, Type::String, None, "rate: a count per period", "1000/s");
primitive!(RetryAsked, Type::String, None, "`auto`, `never`, or the delay before the next attempt", "5s");
primitive!(Ratio, Type::Number, None, "factor with up to three decimal places", 0.2);

/// Implements the schema of a type that is either one of some words, or a value of another kind.
macro_rules! word_or {
    ($ty:ty, $title:literal, $words:expr, $other:expr, $description:literal) => {
        impl PartialSchema for $ty {
            fn schema() -> RefOr<Schema> {
                let word = ObjectBuilder::new().schema_type(Type::String).enum_values(Some($words)).title(Some($title));
                OneOfBuilder::new().item(word).item($other).description(Some($description)).into()
            }
        }

        impl ToSchema for $ty {}
    };
}

word_or!(
    crate::Join,
    "JoinRule",
    ["all", "strict", "always", "first"],
    ObjectBuilder::new().schema_type(Type::Integer).minimum(Some(1)),
    "when a step starts: a rule, or the number of its needs that must succeed"
);
word_or!(
    super::workflows::RetryFrom,
    "RetryFromWord",
    ["failed", "undo"],
    ObjectBuilder::new().schema_type(Type::String).to_array_builder().min_items(Some(1)),
    "the steps that run again with their descendants: those that failed, or also the listed ones; `undo` runs only undos"
);

impl PartialSchema for Json {
    fn schema() -> RefOr<Schema> {
        ObjectBuilder::new()
            .schema_type(utoipa::openapi::schema::SchemaType::AnyValue)
            .description(Some("any JSON value"))
            .into()
    }
}

impl ToSchema for Json {}

impl PartialSchema for Schedule {
    fn schema() -> RefOr<Schema> {
        let variant = |name: &str, schema: RefOr<Schema>| {
            let no_extra_fields = AdditionalProperties::<Schema>::FreeForm(false);
            ObjectBuilder::new().property(name, schema).required(name).additional_properties(Some(no_extra_fields))
        };
        let text = |example: &str| {
            RefOr::T(ObjectBuilder::new().schema_type(Type::String).examples([serde_json::json!(example)]).into())
        };
        let reference = |name: &str| RefOr::Ref(Ref::from_schema_name(name));
        // Null is equivalent to an absent field.
        let or_null = |schema| OneOfBuilder::new().item(ObjectBuilder::new().schema_type(Type::Null)).item(schema);
        let names =
            || or_null(text("holidays")).item(ObjectBuilder::new().schema_type(Type::String).to_array_builder());
        let recurring = |name: &str, schema| {
            let variant = variant(name, schema).property("only_in", names()).property("except_in", names());
            variant.property("shift", or_null(reference("Shift")))
        };
        OneOfBuilder::new()
            .item(variant("at", reference("Timestamp")))
            .item(variant("delay", reference("Millis")))
            .item(recurring("every", reference("Millis")))
            .item(
                recurring("cron", text("0 30 2 * * *"))
                    .property("time_zone", or_null(text("Europe/Berlin")))
                    .property("dst", or_null(reference("Dst"))),
            )
            .item(recurring("repeat", text("R3/2026-01-31T09:00:00+08:00/P1M")))
            .into()
    }
}

impl ToSchema for Schedule {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        schemas.push((Timestamp::name().into(), Timestamp::schema()));
        schemas.push((Millis::name().into(), Millis::schema()));
        schemas.push((crate::Dst::name().into(), crate::Dst::schema()));
        schemas.push((crate::Shift::name().into(), crate::Shift::schema()));
    }
}

impl PartialSchema for crate::CloudEvent {
    fn schema() -> RefOr<Schema> {
        let text = |description: &str| ObjectBuilder::new().schema_type(Type::String).description(Some(description));
        let event = ObjectBuilder::new()
            .description(Some("A CloudEvent 1.0 in the JSON format. Other attributes are extensions."))
            .property("specversion", text("Always `1.0`").examples(["1.0"]))
            .property("id", text("Identifies the event, together with `source`"))
            .property("source", text("Where the event happened"))
            .property("type", text("What has happened, such as `shop.order.placed`"))
            .property("subject", text("What the event is about"))
            .property("time", text("When it happened, in RFC 3339"))
            .property("datacontenttype", text("The media type of the data"))
            .property("data", Ref::from_schema_name("Json"))
            .property("data_base64", text("Binary data, instead of `data`"))
            .additional_properties(Some(AdditionalProperties::FreeForm(true)));
        ["specversion", "id", "source", "type"].into_iter().fold(event, ObjectBuilder::required).into()
    }
}

impl ToSchema for crate::CloudEvent {}
