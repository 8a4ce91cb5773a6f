// The `Client` of the entry point `campanile`. It differs from that of `campanile/client` only in its transport.
import { Client as PortableClient } from './client.js';
import { nodeTransport } from './http/node-transport.js';
import type { Transport } from './http/transport.js';

export class Client extends PortableClient {
  protected static override readonly transport: Transport = nodeTransport;
}
