// Short confirmations and errors, shown for a few seconds.
import type { Tone } from '../format/states';
import { refresh } from './live.svelte';
import { session } from './session.svelte';

export const messages = $state<{ id: number; text: string; tone: Tone }[]>([]);
let nextId = 0;

export function announce(text: string, tone: Tone = 'good'): void {
  const id = nextId++;
  messages.push({ id, text, tone });
  setTimeout(
    () =>
      messages.splice(
        messages.findIndex((message) => message.id === id),
        1,
      ),
    tone === 'bad' ? 12_000 : 5000,
  );
}

/** Makes a change, announces the sentence that it returns or its error, and reloads the page's data. */
export async function act(change: () => Promise<string>): Promise<void> {
  try {
    announce(await change());
  } catch (error) {
    session.observe(error);
    announce((error as Error).message, 'bad');
  }
  refresh();
}
