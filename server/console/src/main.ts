import './styles/theme.css';
import './styles/base.css';
import './styles/layout.css';

import { mount } from 'svelte';

import App from './shell/App.svelte';
import { session } from './state/session.svelte';

void session.finishSignIn().then(() => mount(App, { target: document.body }));
