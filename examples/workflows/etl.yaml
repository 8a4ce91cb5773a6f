# A diamond: `totals` and `rejects` run in parallel after `extract`, and `load` runs once both have succeeded.
name: etl
target:
  workflow:
    defaults: {retry: {max_attempts: 3}, timeout: 1m}
    steps:
      extract:
        target: {queue: {name: examples}}
      totals:
        needs: [extract]
        target: {queue: {name: examples}}
        with: {rows: "steps.extract.output.filter(row, row.amount > 0)"}
      rejects:
        needs: [extract]
        target: {queue: {name: examples}}
        with: {rows: "steps.extract.output.filter(row, row.amount <= 0)"}
      load:
        needs: [totals, rejects]
        target: {queue: {name: examples}}
        with: {totals: steps.totals.output, rejected: steps.rejects.output}
    output: steps.load.output
