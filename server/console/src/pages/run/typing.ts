const TYPING_MS = 200;

/** Delays a dry run, so that the next key aborts it before it is sent. */
export function afterTyping(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, TYPING_MS));
}
