// Checks what a page does when its write is refused.
import type { Page } from '@playwright/test';

import { REFUSAL, refuseNext } from './answers';
import { button, expect } from './fixtures';

/** Submits the open dialog, checks that it stays with the reason and its input, and closes it. */
export async function expectRefused(page: Page, action: string, reason = REFUSAL): Promise<void> {
  const dialog = page.getByRole('dialog');
  const input = () =>
    dialog.locator('input, textarea').evaluateAll((all) => all.map((field) => (field as HTMLInputElement).value));
  await expect(button(dialog, action)).toBeEnabled();
  const before = await input();
  await button(dialog, action).click();
  await expect(dialog.getByRole('alert')).toContainText(reason);
  expect(await input()).toEqual(before);
  await expect(page.getByRole('status')).toBeEmpty();
  await button(dialog, 'Close').click();
}

/** Has the write of a button refused, and checks that the page says so. */
export async function expectButtonRefused(page: Page, name: string, path: string): Promise<void> {
  await refuseNext(page, path);
  await button(page, name).click();
  await expect(page.getByRole('status')).toContainText(REFUSAL);
  await button(page, 'Dismiss').click();
}

/** Has the write of the dialog that a button opens refused. */
export async function expectDialogRefused(page: Page, name: string, action: string, path: string): Promise<void> {
  await button(page, name).click();
  await expect(button(page.getByRole('dialog'), action)).toBeEnabled();
  await refuseNext(page, path);
  await expectRefused(page, action);
}
