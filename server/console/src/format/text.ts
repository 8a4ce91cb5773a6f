const NUMBER = new Intl.NumberFormat('en');

export function count(value: number): string {
  return NUMBER.format(value);
}

/** Returns the length of a list, with a `+` if the list continues. */
export function countOf({ items, more }: { items: unknown[]; more: boolean }): string {
  return `${count(items.length)}${more ? '+' : ''}`;
}

/** Returns a count with its noun, such as `3 tasks`. */
export function plural(value: number, noun: string): string {
  return `${count(value)} ${noun}${value === 1 ? '' : 's'}`;
}

/** Turns an API word such as `timed_out` into `Timed out`. */
export function sentenceCase(word: string): string {
  return word.charAt(0).toUpperCase() + word.slice(1).replaceAll('_', ' ');
}

/**
 * Replaces control characters, and those that override the direction of text, with visible escapes. Users' text can
 * then neither hide nor reorder anything. Tabs and line breaks stay.
 */
export function visible(text: string): string {
  return text.replace(/\r\n/g, '\n').replace(/[^\P{Cc}\t\n]|[\u202a-\u202e\u2066-\u2069]/gu, (character) => {
    return `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`;
  });
}
