# Every key that a program has in release 0.4.
programs:
  list: [test, a, "=", a]
  fields:
    argv: ['echo "$1 $(cat) $HIDDEN $SHOWN $(umask) $(ulimit -n) ${PWD##*/} $CAMPANILE_TASK $CAMPANILE_QUEUE"; exit 24', first]
    shell: true
    env: {HIDDEN: env}
    vars: {SHOWN: vars}
    cwd: .
    umask: "027"
    limits: {memory_mib: 512, processes: 10000, cpu: 1m, files: 100}
    success: [0, 24]
    retry: [30]
    capture: true
  text: {argv: [printf, "1234e5"], capture: true, capture_text: true}
  final: {argv: [exit 31], shell: true, retry: [30]}
