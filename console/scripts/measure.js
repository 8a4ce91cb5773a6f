// Measures the console against an empty cluster, which it fills with a million tasks: npm run measure [ENDPOINT]
import { once } from 'node:events';
import { createServer } from 'node:http';
import { setTimeout as sleep } from 'node:timers/promises';

import { chromium } from '@playwright/test';

import { LAUNCH_OPTIONS } from '../tests/support/browser.js';

const TASKS = 1_000_000;
const BATCH = 10_000;
const CONSOLES = 100;
/** Tasks that fire every second while lateness is measured. */
const TICKING = 200;
const SPAN_MS = 30_000;

const endpoint = process.argv[2] ?? 'http://127.0.0.1:7701';
const namespace = `${endpoint}/v1/namespaces/default`;
const quantile = (values, share) => Math.round(values.toSorted((a, b) => a - b)[Math.floor(values.length * share)]);
const get = async (path) => (await fetch(`${namespace}/${path}`)).json();

async function create(count, definition) {
  const body = Array.from({ length: count }, (_, index) => JSON.stringify(definition(index))).join('\n');
  const response = await fetch(`${namespace}/tasks:batch`, { method: 'POST', body });
  const text = await response.text();
  if (!response.ok) throw new Error(text);
}

/** Opens a page with an empty cache, and returns it with the time until it shows `text`. */
async function open(browser, path, text) {
  const page = await browser.newPage();
  await page.goto(`${endpoint}/console/#/default/${path}`, { waitUntil: 'commit' });
  return [page, await shownAt(page, 'main', text)];
}

async function shownAt(page, selector, text) {
  const shows = ([within, wanted]) =>
    globalThis.document.querySelector(within)?.textContent.includes(wanted) && performance.now();
  return (await page.waitForFunction(shows, [selector, text], { timeout: 120_000 })).jsonValue();
}

async function firstLoad(browser) {
  const [page, shown] = await open(browser, '', TASKS.toLocaleString('en'));
  const entries = await page.evaluate('performance.getEntries().map((entry) => entry.toJSON())');
  await page.close();
  const files = entries.filter(({ name }) => name.includes('/console/'));
  return {
    bytes: files.reduce((sum, file) => sum + (file.encodedBodySize ?? 0), 0),
    painted: entries.find(({ name }) => name === 'first-contentful-paint')?.startTime ?? shown,
    shown,
  };
}

async function search(browser, text, name) {
  const [page] = await open(browser, 'tasks', 'job-0000000');
  const typed = await page.evaluate('performance.now()');
  await page.getByRole('searchbox').first().fill(text);
  const shown = await shownAt(page, 'tbody', name);
  await page.close();
  return shown - typed;
}

/** Returns the requests that an open overview makes, each with its time. */
async function recordOverview(browser) {
  const [page] = await open(browser, '', 'Failing tasks');
  const [requests, start] = [[], Date.now()];
  page.on('request', (request) => requests.push([Date.now() - start, request.url()]));
  await sleep(SPAN_MS);
  await page.close();
  return requests;
}

/** Replays the requests of `consoles` overviews, and describes the fires of that time. */
async function lateness(requests, consoles) {
  const since = new Date().toISOString();
  const replay = async ([at, url], offset) => {
    await sleep((at + offset) % SPAN_MS);
    const response = await fetch(url);
    await response.arrayBuffer();
    return response.ok;
  };
  const offsets = Array.from({ length: consoles }, () => Math.random() * SPAN_MS);
  const replayed = offsets.flatMap((offset) => requests.map((request) => replay(request, offset)));
  const [, ...answered] = await Promise.all([sleep(SPAN_MS), ...replayed]);
  const late = [];
  for (let token = ''; token !== undefined;) {
    const page = await get(`runs?state=succeeded&since=${since}&limit=1000${token && `&page_token=${token}`}`);
    late.push(...page.items.map((run) => Date.parse(run.fired_at) - Date.parse(run.due_at)));
    token = page.next_page_token;
  }
  const refused = answered.filter((isOk) => !isOk).length;
  return `p50 ${quantile(late, 0.5)} ms, p99 ${quantile(late, 0.99)} ms; ${refused} of ${answered.length} requests refused`;
}

async function fiveTimes(measure) {
  const results = [];
  while (results.length < 5) results.push(await measure());
  return results;
}

const receiver = createServer((_, response) => response.end()).listen(0, '127.0.0.1');
await once(receiver, 'listening');
const target = { http: { url: `http://127.0.0.1:${receiver.address().port}/` } };
for (let first = 0; first < TASKS; first += BATCH) {
  const name = (index) => `job-${String(first + index).padStart(7, '0')}`;
  await create(BATCH, (index) => ({ name: name(index), target, schedules: [{ every: '30d' }] }));
}

const browser = await chromium.launch(LAUNCH_OPTIONS);
const loads = await fiveTimes(() => firstLoad(browser));
for (const field of ['bytes', 'painted', 'shown']) {
  const values = loads.map((load) => load[field]);
  console.log(`first load, ${field}: ${quantile(values, 0.5)}`);
}
for (const [text, name] of [
  ['job-09999', 'job-0999900'],
  ['777', 'job-0000777'],
  ['0999999', 'job-0999999'],
]) {
  console.log(`search for ${text}: ${quantile(await fiveTimes(() => search(browser, text, name)), 0.5)} ms`);
}

await create(TICKING, (index) => ({ name: `tick-${index}`, target, schedules: [{ every: '1s' }], jitter: '1s' }));
const requests = await recordOverview(browser);
await browser.close();
for (const consoles of [0, CONSOLES, 0, CONSOLES]) {
  console.log(`lateness with ${consoles} consoles: ${await lateness(requests, consoles)}`);
}
receiver.close().closeAllConnections();
