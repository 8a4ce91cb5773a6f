name: word-count
version: 1.0.0
module: word-count.wasm
hooks:
  - event: {type: doc.saved, if: has(event.data.text)}
limits: {memory_mib: 16, timeout: 10s}
