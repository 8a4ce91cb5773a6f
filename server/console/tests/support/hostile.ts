// Text that must stay text on every page.
export const HOSTILE = `<script>alert(1)</script><img src=x onerror=alert(2)>\u202egnp.exe`;
/** How the console shows `HOSTILE`. */
export const SHOWN = `<script>alert(1)</script><img src=x onerror=alert(2)>\\u202egnp.exe`;
export const LONG = 'x'.repeat(10_000);
