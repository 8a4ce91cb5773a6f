import { defineConfig } from '@playwright/test';

import { LAUNCH_OPTIONS } from './tests/support/browser.js';

export default defineConfig({
  testDir: 'tests',
  // The tests share one cluster, and some of them stop its nodes.
  workers: 1,
  timeout: 180_000,
  expect: { timeout: 45_000 },
  reporter: 'list',
  use: {
    launchOptions: LAUNCH_OPTIONS,
    actionTimeout: 45_000,
    screenshot: 'only-on-failure',
    timezoneId: 'Asia/Tokyo',
  },
});
