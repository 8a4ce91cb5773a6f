// Turns the pieces of a log, which need not be whole lines, into text to show, search and save.
import type { Schemas } from '../../api/client';
import { visible } from '../../format/text';

export type Part = { text: string; error?: boolean };

/** An attempt that was released continues its log at a multiple of this number. */
const LINES_PER_START = 2 ** 32;
/** Colors and cursor movements, which mean nothing outside a terminal. */
const TERMINAL_CODES = new RegExp(`${String.fromCharCode(27)}\\[[0-9;?]*[A-Za-z]`, 'g');

/** Returns the pieces, with a note wherever some are missing. */
export function withGaps(pieces: Schemas['LogLine'][]): Part[] {
  return pieces.flatMap((piece, index) => {
    const previous = pieces[index - 1];
    const isStart = piece.number % LINES_PER_START === 0;
    if (previous ? piece.number === previous.number + 1 : isStart) return [piece];
    const lineBreak = !previous || previous.text.endsWith('\n') ? '' : '\n';
    return [{ text: `${lineBreak}[${isStart ? 'started again' : 'output left out'}]\n` }, piece];
  });
}

/** Text after a carriage return replaces its line, so a progress bar leaves only its last update. */
export function printable(parts: Part[]): Part[] {
  const shown: Part[] = [];
  let hasReturned = false;
  for (const { text, error } of parts) {
    const plain = text.replace(TERMINAL_CODES, '').replaceAll('\r\n', '\n');
    for (const span of plain.split(/(\r)/).filter(Boolean)) {
      if (span !== '\r') {
        if (hasReturned && !span.startsWith('\n')) dropOpenLine(shown);
        shown.push({ text: visible(span), error });
      }
      hasReturned = span === '\r';
    }
  }
  return shown;
}

/** Removes the text after the last line break. */
function dropOpenLine(parts: Part[]): void {
  parts.length = parts.findLastIndex(({ text }) => text.includes('\n')) + 1;
  const last = parts.at(-1);
  if (last) last.text = last.text.slice(0, last.text.lastIndexOf('\n') + 1);
}

export function linesOf(parts: Part[]): Part[] {
  const lines: Part[] = [];
  for (const { text, error } of parts) {
    for (const line of text.split(/(?<=\n)/)) {
      const open = lines.at(-1)?.text.endsWith('\n') ? undefined : lines.pop();
      lines.push({ text: (open?.text ?? '') + line, error: open?.error || error });
    }
  }
  return lines;
}

/** Returns the lines that contain a text, in any case. Each is split so that the matches have the odd indexes. */
export function search(lines: Part[], text: string): { spans: string[]; error?: boolean }[] {
  const pattern = new RegExp(`(${text.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&')})`, 'i');
  return lines
    .map(({ text, error }) => ({ spans: text.split(pattern), error }))
    .filter(({ spans }) => spans.length > 1);
}
