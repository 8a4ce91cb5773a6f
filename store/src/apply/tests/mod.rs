//! Tests of the state machine as a whole.

mod accepted;
mod alerts;
mod backfills;
mod calendars;
mod chain_scripts;
mod deploys;
mod effects;
mod encoding;
mod event_formats;
mod events;
mod golden;
mod history;
mod history_formats;
mod jobs;
mod kept_events;
mod level_1;
mod plugins;
mod properties;
mod queue_model;
mod released_logs;
mod row_types;
mod run_index;
mod workflow_formats;
