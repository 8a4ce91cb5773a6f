import { app } from './shop.js';

await app.worker({ concurrency: 8 }).run();
