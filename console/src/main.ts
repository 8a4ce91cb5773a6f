import './styles/theme.css';
import './styles/base.css';
import './styles/layout.css';

import { mount } from 'svelte';

import App from './shell/App.svelte';

mount(App, { target: document.body });
