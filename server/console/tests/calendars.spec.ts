import { REFUSAL, refuseNext } from './support/answers';
import { button, card, confirm, expect, expectAccessible, link, test } from './support/fixtures';

test('a calendar is created, chosen, edited and deleted', async ({ page, ns, open }) => {
  await page.setViewportSize({ width: 390, height: 800 });
  await ns.send('PUT', 'calendars/taken', { weekdays: ['sun'] });
  await ns.put('report', { schedules: [{ cron: '0 9 * * *' }] });
  const dialog = page.getByRole('dialog');
  const read = (): Promise<object> => ns.send('GET', 'calendars/holidays?include=titles');

  await open('calendars');
  await button(page, 'New calendar').click();
  await dialog.getByLabel('Name').fill('taken');
  await dialog.getByLabel('Dates', { exact: true }).fill('12-32');
  await expect(dialog).toContainText(/dates\[0\]/);
  await dialog.getByLabel('Dates', { exact: true }).fill('12-25, 12-26 # Christmas\n01-01');
  await expect(dialog).toContainText('A calendar with this name exists.');
  await expect(button(dialog, 'Create')).toBeDisabled();
  await dialog.getByLabel('Name').fill('holidays');
  await dialog.getByLabel('Labels').fill('team="back office"');
  await expectAccessible(page);
  await confirm(page, 'Create');
  await expect(card(page, /^Entries in/)).toContainText('Christmas');

  await button(page, 'Edit').click();
  await dialog.getByLabel('Dates', { exact: true }).fill('12-25 # Christmas\n01-01');
  await expect(button(dialog, 'Save')).toBeEnabled();
  await ns.send('PUT', 'calendars/holidays', { ...(await read()), dates: ['12-25', '12-26', '01-01', '05-01'] });
  await button(dialog, 'Merge with my changes').click();
  await confirm(page, 'Save');
  expect(await read()).toMatchObject({
    dates: ['12-25', '01-01', '05-01'],
    titles: { '12-25': 'Christmas' },
    labels: { team: 'back office' },
  });

  await button(page, 'Edit').click();
  await dialog.getByLabel('Excepted dates').fill('2020-12-25');
  await expect(dialog).toContainText('2020-12-25');
  await refuseNext(page, '/calendars/holidays');
  await button(dialog, 'Save').click();
  await expect(dialog).toContainText(REFUSAL);
  await expect(dialog.getByLabel('Excepted dates')).toHaveValue('2020-12-25');

  await open('tasks/report?tab=definition');
  await page.getByRole('combobox', { name: 'Except in' }).selectOption('holidays');
  await page.getByLabel('On a day off').selectOption('Next working day');
  await button(page, 'Save').click();
  await link(card(page, 'Summary'), 'holidays').click();
  const [schedule] = (await ns.task('report')).schedules ?? [];
  expect(JSON.stringify(schedule)).toMatch(/"except_in":\[?"holidays"\]?,"shift":"next"/);

  await expect(page).toHaveTitle('holidays · Campanile');
  await button(page, 'Delete').click();
  await button(dialog, 'Delete').click();
  await expect(dialog.getByRole('alert')).toContainText('report');
  await ns.send('DELETE', 'tasks/report');
  await confirm(page, 'Delete');
  await expect(card(page, 'Calendars').getByRole('link')).toHaveText(['taken']);
});
