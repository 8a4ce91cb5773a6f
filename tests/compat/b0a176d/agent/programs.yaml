# The programs of a machine, as release 0.6 reads them.
programs:
  inherit:
    argv: ['echo "$CAMPANILE_TASK ${KEPT-unset} ${DROPPED-unset}"']
    shell: true
    inherit: [PATH, KEPT]
    capture: true
  daemon: {argv: ["true"], keep_processes: true}
steps:
  nightly/dump: {argv: [echo, dumped], capture: true}
  nightly/upload: ["false"]
undos:
  nightly/dump: {argv: [echo, removed], capture: true}
