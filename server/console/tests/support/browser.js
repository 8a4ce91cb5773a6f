import { execSync } from 'node:child_process';

/** Uses an installed Chromium, without its background connections. */
export const LAUNCH_OPTIONS = {
  executablePath: process.env.CHROMIUM ?? execSync('command -v chromium', { encoding: 'utf8' }).trim(),
  args: [
    '--disable-gpu',
    '--disable-quic',
    '--disable-background-networking',
    '--disable-component-update',
    '--disable-sync',
  ],
};
