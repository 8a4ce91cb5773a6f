// A reporter for `node --test` that prints only the totals.
export default async function* summary(events) {
  const counts = { 'test:pass': 0, 'test:fail': 0 };
  for await (const { type } of events) if (type in counts) counts[type]++;
  yield `${counts['test:pass']} passed, ${counts['test:fail']} failed\n`;
}
