# Map-reduce: `count` runs once for each text, two at a time, and `merge` gets their outputs in the order of the texts.
name: word-count
payload:
  texts: [to be or not to be, to see or not to see, be quick]
target:
  workflow:
    steps:
      count:
        for_each: {items: payload.texts, parallel: 2}
        target: {queue: {name: examples}}
        with: {text: item}
      merge:
        needs: [count]
        target: {queue: {name: examples}}
        with: {counts: steps.count.output}
    output: steps.merge.output
