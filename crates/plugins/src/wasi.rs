//! The part of WASI preview 1 that a plug-in gets: the standard streams, the environment, clocks, sleep and random
//! bytes. Every other function returns an error, so a module that imports it still runs.
//!
//! No function may block or work for long without checking the call's time limit.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use campanile_model::limits;
use rand::Rng;
use wasmi::{Caller, Extern, ExternType, Linker, ResourceLimiter, Val, ValType};

use crate::Call;
use crate::limiter::Limiter;

const WASI: &str = "wasi_snapshot_preview1";
/// Bytes kept of standard output: more than an output may have, so that the caller can tell that it is too large.
const OUTPUT_BYTES: usize = limits::CAPTURE_BYTES + 1024;
/// Bytes kept of the end of standard error.
const ERROR_BYTES: usize = 1024;
/// The most buffers of one read or write, and subscriptions of one poll.
const LIST_ITEMS: u64 = 1024;
/// How often a sleeping call checks whether it must end.
const SLEEP_SLICE: Duration = Duration::from_millis(10);

/// The error numbers of WASI.
#[derive(Clone, Copy)]
enum Errno {
    BadDescriptor = 8,
    Fault = 21,
    Invalid = 28,
    NotImplemented = 52,
    NotSeekable = 70,
}

/// The state of one call.
pub struct Host {
    call: Call,
    started: Instant,
    input_read: usize,
    output: Vec<u8>,
    error: Vec<u8>,
    limiter: Limiter,
}

/// Defines every function that a module imports, or names an import that cannot be provided.
pub fn link(module: &wasmi::Module) -> Result<Linker<Host>, String> {
    let mut linker = Linker::new(module.engine());
    linker.allow_shadowing(true);
    for import in module.imports() {
        let from = import.module();
        let name = import.name().to_owned();
        let kind = match import.ty() {
            ExternType::Func(kind) if from == WASI && matches!(kind.results(), [] | [ValType::I32]) => kind.clone(),
            _ => return Err(format!("the module imports {name:?} from {from:?}; only {WASI} is available")),
        };
        let function = move |caller: Caller<'_, Host>, arguments: &[Val], results: &mut [Val]| {
            let errno = dispatch(caller, &name, arguments)?;
            results.fill(Val::I32(errno));
            Ok(())
        };
        linker.func_new(WASI, import.name(), kind, function).map_err(|error| error.to_string())?;
    }
    Ok(linker)
}

/// Calls a function by its name, and returns its error number.
fn dispatch(mut caller: Caller<'_, Host>, name: &str, arguments: &[Val]) -> Result<i32, wasmi::Error> {
    let arguments = [0, 1, 2, 3].map(|position| match arguments.get(position) {
        Some(Val::I32(number)) => u64::from(number.cast_unsigned()),
        _ => 0,
    });
    if name == "proc_exit" {
        return Err(wasmi::Error::i32_exit(arguments[0] as i32));
    }
    let memory = caller.get_export("memory").and_then(Extern::into_memory);
    let (bytes, host) = memory.ok_or_else(|| wasmi::Error::new("there is no memory"))?.data_and_store_mut(&mut caller);
    let result = host.call(name, arguments, &mut Memory(bytes));
    host.check_time()?;
    Ok(result.map_or_else(|errno| errno as i32, |()| 0))
}

impl Host {
    pub fn new(call: Call) -> Self {
        let limiter = Limiter { memory_bytes: (call.limits.memory_mib as usize) << 20 };
        Self { call, started: Instant::now(), input_read: 0, output: Vec::new(), error: Vec::new(), limiter }
    }

    pub fn limiter(&mut self) -> &mut dyn ResourceLimiter {
        &mut self.limiter
    }

    pub fn into_output(self) -> Vec<u8> {
        self.output
    }

    /// Returns the end of standard error as one line.
    pub fn error_tail(&self) -> String {
        String::from_utf8_lossy(&self.error).replace(char::is_control, " ").trim().to_owned()
    }

    /// Fails if the call was stopped or has used up its time.
    pub fn check_time(&self) -> Result<(), wasmi::Error> {
        if self.call.stop.load(Ordering::Relaxed) {
            return Err(wasmi::Error::new("the plug-in was stopped"));
        }
        if self.started.elapsed() >= self.call.limits.timeout.to_std() {
            let message = format!("the plug-in exceeded its time limit of {}", self.call.limits.timeout);
            return Err(wasmi::Error::new(message));
        }
        Ok(())
    }

    fn call(&mut self, name: &str, arguments: [u64; 4], memory: &mut Memory<'_>) -> Result<(), Errno> {
        let program = || vec!["plugin".to_owned()];
        let variables = || self.call.env.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>();
        match (name, arguments) {
            ("args_sizes_get", [count, bytes, ..]) => memory.put_sizes(&program(), count, bytes),
            ("args_get", [pointers, texts, ..]) => memory.put_texts(&program(), pointers, texts),
            ("environ_sizes_get", [count, bytes, ..]) => memory.put_sizes(&variables(), count, bytes),
            ("environ_get", [pointers, texts, ..]) => memory.put_texts(&variables(), pointers, texts),
            ("clock_res_get", [_, result, ..]) => memory.put(result, &1000_u64.to_le_bytes()),
            ("clock_time_get", [clock, _, result, _]) => memory.put(result, &self.nanoseconds(clock).to_le_bytes()),
            ("random_get", [buffer, length, ..]) => self.fill_randomly(memory.slice(buffer, length)?),
            ("poll_oneoff", [subscriptions, events, count, result]) => {
                let ready = self.poll(memory, subscriptions, events, count)?;
                memory.put_u32(result, ready)
            }
            ("fd_read", [descriptor @ 0, buffers, count, result])
            | ("fd_write", [descriptor @ (1 | 2), buffers, count, result]) => {
                let mut total = 0;
                for buffer in (0..count.min(LIST_ITEMS)).map(|position| buffers + 8 * position) {
                    let start = memory.number(buffer, 4)?;
                    let length = memory.number(buffer + 4, 4)?;
                    total += self.transfer(descriptor, memory.slice(start, length)?);
                }
                memory.put_u32(result, total as u64)
            }
            // An unknown file type, with all rights.
            ("fd_fdstat_get", [0..=2, result, ..]) => memory.put(result, &[[0; 8], [0xff; 8], [0xff; 8]].concat()),
            ("fd_filestat_get", [0..=2, result, ..]) => memory.put(result, &[0; 64]),
            ("fd_close" | "fd_sync" | "fd_fdstat_set_flags", [0..=2, ..]) | ("sched_yield", _) => Ok(()),
            ("fd_seek" | "fd_tell", [0..=2, ..]) => Err(Errno::NotSeekable),
            _ if ["fd_", "path_", "sock_"].iter().any(|family| name.starts_with(family)) => Err(Errno::BadDescriptor),
            _ => Err(Errno::NotImplemented),
        }
    }

    /// Reads standard input into a buffer, or writes the buffer to standard output or error. Returns the length.
    fn transfer(&mut self, descriptor: u64, buffer: &mut [u8]) -> usize {
        match descriptor {
            0 => {
                let unread = &self.call.input[self.input_read..];
                let length = unread.len().min(buffer.len());
                buffer[..length].copy_from_slice(&unread[..length]);
                self.input_read += length;
                return length;
            }
            1 => self.output.extend(buffer.iter().take(OUTPUT_BYTES - self.output.len())),
            _ => {
                self.error.extend_from_slice(&buffer[buffer.len().saturating_sub(ERROR_BYTES)..]);
                self.error.drain(..self.error.len().saturating_sub(ERROR_BYTES));
            }
        }
        buffer.len()
    }

    fn fill_randomly(&self, buffer: &mut [u8]) -> Result<(), Errno> {
        let chunks = buffer.chunks_mut(1 << 20).take_while(|_| self.check_time().is_ok());
        chunks.for_each(|chunk| rand::rng().fill_bytes(chunk));
        Ok(())
    }

    /// Reads the wall clock (0), or the time since the call started (any other clock).
    fn nanoseconds(&self, clock: u64) -> u64 {
        let time =
            if clock == 0 { SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default() } else { self.started.elapsed() };
        // Go's runtime takes a monotonic time of zero for a broken clock.
        time.as_nanos().max(1) as u64
    }

    /// Sleeps until the first subscription is ready, writes the events of those that are, and returns their number.
    /// The standard streams are always ready.
    fn poll(&self, memory: &mut Memory<'_>, subscriptions: u64, events: u64, count: u64) -> Result<u64, Errno> {
        if !(1..=LIST_ITEMS).contains(&count) {
            return Err(Errno::Invalid);
        }
        let mut waits = Vec::new();
        for at in (0..count).map(|position| subscriptions + 48 * position) {
            let user_data = memory.number(at, 8)?;
            let kind = memory.number(at + 8, 1)?;
            let clock = memory.number(at + 16, 4)?;
            let time = memory.number(at + 24, 8)?;
            let flags = memory.number(at + 40, 2)?;
            let wait = match (kind, flags & 1) {
                (0, 0) => time,
                (0, _) => time.saturating_sub(self.nanoseconds(clock)),
                _ => 0,
            };
            waits.push((Duration::from_nanos(wait), user_data, kind));
        }
        let shortest = waits.iter().map(|(wait, ..)| *wait).min().unwrap_or_default();
        let since = Instant::now();
        while since.elapsed() < shortest && self.check_time().is_ok() {
            std::thread::sleep(shortest.saturating_sub(since.elapsed()).min(SLEEP_SLICE));
        }
        waits.retain(|(wait, ..)| *wait == shortest);
        for (position, (_, user_data, kind)) in (0..).zip(&waits) {
            // The kind is the byte at offset 10.
            memory.put(events + 32 * position, &[*user_data, kind << 16, 0, 0].map(u64::to_le_bytes).concat())?;
        }
        Ok(waits.len() as u64)
    }
}

/// An instance's memory. Every access is checked.
struct Memory<'a>(&'a mut [u8]);

impl Memory<'_> {
    fn slice(&mut self, start: u64, length: u64) -> Result<&mut [u8], Errno> {
        self.0.get_mut(start as usize..(start + length) as usize).ok_or(Errno::Fault)
    }

    /// Reads a little-endian number of up to eight bytes.
    fn number(&mut self, start: u64, length: u64) -> Result<u64, Errno> {
        Ok(self.slice(start, length)?.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn put(&mut self, start: u64, bytes: &[u8]) -> Result<(), Errno> {
        self.slice(start, bytes.len() as u64).map(|slice| slice.copy_from_slice(bytes))
    }

    fn put_u32(&mut self, start: u64, number: u64) -> Result<(), Errno> {
        self.put(start, &(number as u32).to_le_bytes())
    }

    /// Writes how many texts there are, and how many bytes they need.
    fn put_sizes(&mut self, texts: &[String], count: u64, bytes: u64) -> Result<(), Errno> {
        self.put_u32(count, texts.len() as u64)?;
        self.put_u32(bytes, texts.iter().map(|text| text.len() as u64 + 1).sum())
    }

    /// Writes texts from `start` on, each with a zero byte, and a list of pointers to them.
    fn put_texts(&mut self, texts: &[String], pointers: u64, mut start: u64) -> Result<(), Errno> {
        for (position, text) in (0..).zip(texts) {
            self.put_u32(pointers + 4 * position, start)?;
            self.put(start, &[text.as_bytes(), &[0]].concat())?;
            start += text.len() as u64 + 1;
        }
        Ok(())
    }
}
