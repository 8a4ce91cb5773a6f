//! Runs WebAssembly modules in a sandbox.
//!
//! A module is a WASI preview 1 command. Each call gets a new instance, its input and its environment, and nothing
//! else: no files, no network and no state from an earlier call. A call blocks its thread until the module ends or
//! reaches a limit.

mod limiter;
mod wasi;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use campanile_model::{PluginLimits, limits};
use wasmi::{CompilationMode, Config, Engine, ExternType, Linker, Store, TrapCode, TypedResumableCall};

use wasi::Host;

/// The fuel between two checks of the time limit: a few milliseconds.
const FUEL_SLICE: u64 = 1 << 20;
/// The interpreter's stack, which holds the local variables of all nested calls.
const STACK_BYTES: usize = 8 << 20;
const PAGE_BYTES: u64 = 64 << 10;

/// A validated and compiled module.
pub struct Module {
    module: wasmi::Module,
    linker: Linker<Host>,
    /// The memory that an instance starts with.
    initial_mib: u64,
}

/// One call of a module.
pub struct Call {
    pub input: Vec<u8>,
    pub env: BTreeMap<String, String>,
    pub limits: PluginLimits,
    /// Setting this ends the call.
    pub stop: Arc<AtomicBool>,
}

impl Module {
    /// Compiles a module, or says why it cannot be a plug-in.
    pub fn compile(bytes: &[u8]) -> Result<Self, String> {
        match bytes {
            [0, b'a', b's', b'm', _, _, 1, 0, ..] => {
                return Err("this is a WebAssembly component; build a module for WASI preview 1 (wasip1)".to_owned());
            }
            [0, b'a', b's', b'm', ..] => {}
            _ => return Err("this is not a WebAssembly module in the binary format (.wasm)".to_owned()),
        }
        let mut config = Config::default();
        // A start function could not be interrupted. Eager compilation gives every call the same fuel.
        config.consume_fuel(true).allow_start_fn(false).compilation_mode(CompilationMode::Eager);
        config.wasm_multi_memory(false).ignore_custom_sections(true);
        config.set_max_recursion_depth(limits::PLUGIN_CALL_DEPTH).set_max_stack_height(STACK_BYTES);
        // An engine never frees code, so each module has its own.
        let module = wasmi::Module::new(&Engine::new(&config), bytes)
            .map_err(|error| format!("the WebAssembly module is invalid or unsupported: {error}"))?;
        match module.get_export("_start") {
            Some(ExternType::Func(start)) if start.params().is_empty() && start.results().is_empty() => {}
            _ => return Err("the module exports no function _start; build it as a WASI command".to_owned()),
        }
        let Some(ExternType::Memory(memory)) = module.get_export("memory") else {
            return Err("the module does not export its memory as \"memory\"; build it as a WASI command".to_owned());
        };
        let initial_mib = (memory.minimum() * PAGE_BYTES).div_ceil(1 << 20);
        Ok(Self { linker: wasi::link(&module)?, module, initial_mib })
    }

    /// Fails if no call could start within these limits.
    pub fn check_fits(&self, limits: &PluginLimits) -> Result<(), String> {
        if self.initial_mib > u64::from(limits.memory_mib) {
            let needed = self.initial_mib;
            let allowed = limits.memory_mib;
            return Err(format!("the module starts with {needed} MiB of memory, and its limit is {allowed} MiB"));
        }
        Ok(())
    }

    /// Runs the module, and returns its standard output. An error ends with the last lines of its standard error.
    pub fn call(&self, call: Call) -> Result<Vec<u8>, String> {
        let limits = call.limits;
        let mut store = Store::new(self.module.engine(), Host::new(call));
        store.limiter(Host::limiter);
        let error = match self.run(&mut store, limits.fuel) {
            Err(error) if error.i32_exit_status() != Some(0) => error,
            _ => return Ok(store.into_data().into_output()),
        };
        let cause = match (error.i32_exit_status(), error.as_trap_code()) {
            (Some(code), _) => format!("exit code {code}"),
            (_, Some(TrapCode::OutOfFuel)) => format!("the plug-in used up its fuel of {}", limits.fuel),
            (_, Some(TrapCode::GrowthOperationLimited)) => {
                format!(
                    "the plug-in exceeded its memory limit of {} MiB, or the size limit of a table",
                    limits.memory_mib
                )
            }
            (_, Some(trap)) => format!("the plug-in trapped: {trap}"),
            _ => error.to_string(),
        };
        let printed = store.data().error_tail();
        Err(if printed.is_empty() { cause } else { format!("{cause}: {printed}") })
    }

    /// Runs `_start`, and hands out its fuel in slices so that it can be interrupted.
    fn run(&self, store: &mut Store<Host>, mut fuel_left: u64) -> Result<(), wasmi::Error> {
        let instance = self.linker.instantiate_and_start(&mut *store, &self.module)?;
        let mut state = instance.get_typed_func::<(), ()>(&*store, "_start")?.call_resumable(&mut *store, ())?;
        loop {
            let paused = match state {
                TypedResumableCall::Finished(()) => return Ok(()),
                TypedResumableCall::OutOfFuel(paused) => paused,
                TypedResumableCall::HostTrap(trap) => {
                    let error = trap.host_error();
                    let copy = || wasmi::Error::new(error.to_string());
                    return Err(error.i32_exit_status().map_or_else(copy, wasmi::Error::i32_exit));
                }
            };
            store.data().check_time()?;
            fuel_left += store.get_fuel()?;
            if fuel_left < paused.required_fuel() {
                return Err(TrapCode::OutOfFuel.into());
            }
            let slice = paused.required_fuel().saturating_add(FUEL_SLICE).min(fuel_left);
            fuel_left -= slice;
            store.set_fuel(slice)?;
            state = paused.resume(&mut *store)?;
        }
    }
}
