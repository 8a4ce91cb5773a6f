// A server between a client and a node, which can lose, reject or delay requests.
import { once } from 'node:events';
import { createServer } from 'node:http';
import { buffer } from 'node:stream/consumers';

/**
 * Starts the server. `decide` gets each request and a function that forwards it to `upstream`, with another
 * `url` or `body` if it is given one. `decide` returns the response as `{status, body, headers}`, or nothing to close
 * the connection instead.
 */
export async function startProxy(upstream, decide) {
  const requests = [];
  const server = createServer(async (incoming, outgoing) => {
    const { method, url, headers } = incoming;
    const abandoned = new AbortController();
    outgoing.on('close', () => abandoned.abort());
    try {
      const request = { method, url, headers, body: (await buffer(incoming)).toString() };
      requests.push(request);
      const forward = async (changes) => {
        const { url, body } = { ...request, ...changes };
        const sent = Object.entries(headers).filter(([name]) => name !== 'content-length');
        const response = await fetch(upstream + url, {
          method,
          headers: sent,
          body: body || undefined,
          signal: abandoned.signal,
        });
        return { status: response.status, body: await response.text() };
      };
      const response = await decide(request, forward);
      if (response) outgoing.writeHead(response.status, response.headers).end(response.body);
      else outgoing.destroy();
    } catch (error) {
      if (!abandoned.signal.aborted) throw error;
    }
  });
  // On a busy machine, closing an idle connection can cross the client's next request.
  server.keepAliveTimeout = 0;
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const close = () => server.close().closeAllConnections();
  // The server outlives its test, because a worker needs it to drain. It must not keep the process alive.
  server.unref().on('connection', (socket) => socket.unref());
  return { endpoint: `http://127.0.0.1:${server.address().port}`, requests, close };
}

export function problem(status, code) {
  return { status, body: JSON.stringify({ type: '', title: '', status, code, detail: 'as asked', retryable: true }) };
}
