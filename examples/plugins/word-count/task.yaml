name: count-words
target: {plugin: {name: word-count}}
payload: {text: to be or not to be}
retry: {max_attempts: 1}
