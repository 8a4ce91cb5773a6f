// The results of writes. A confirmation is shown for a few seconds, and anything else until it is dismissed.
import type { Tone } from '../format/states';

const CONFIRMATION_MS = 5000;

export const messages = $state<{ id: number; text: string; tone: Tone; details: string[] }[]>([]);
let nextId = 0;

/** Shows a message, and returns its id. */
export function announce(text: string, tone: Tone = 'good', details: string[] = []): number {
  const id = nextId++;
  messages.push({ id, text, tone, details });
  if (tone === 'good') setTimeout(dismiss, CONFIRMATION_MS, id);
  return id;
}

export function dismiss(id: number | undefined): void {
  const index = messages.findIndex((message) => message.id === id);
  if (index >= 0) messages.splice(index, 1);
}
