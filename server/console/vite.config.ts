import { svelte } from '@sveltejs/vite-plugin-svelte';
import { defineConfig } from 'vite';

export default defineConfig(({ command }) => ({
  // The built files link to each other relatively, so that they work under any path prefix.
  base: command === 'build' ? './' : '/console/',
  plugins: [svelte()],
  build: {
    outDir: '../dist',
    emptyOutDir: true,
    // The content security policy allows no data: URLs.
    assetsInlineLimit: 0,
    cssCodeSplit: false,
    license: { fileName: 'licenses.txt' },
    // The files are committed, so their names have no hashes.
    rolldownOptions: {
      output: {
        entryFileNames: 'console.min.js',
        chunkFileNames: '[name].min.js',
        assetFileNames: '[name].min[extname]',
      },
    },
  },
  server: { proxy: { '/v1': { target: process.env.CAMPANILE_ENDPOINT ?? 'http://127.0.0.1:7701' } } },
}));
