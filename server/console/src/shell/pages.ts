// The sections of the console. Each has a list page and may have a page for one item, named by the next URL segment.
import {
  Activity,
  Bell,
  CalendarClock,
  CalendarDays,
  Inbox,
  KeyRound,
  LayoutDashboard,
  Monitor,
  Radio,
  Server,
  UserCheck,
  type IconNode,
} from 'lucide';
import type { Component } from 'svelte';

import type { Schemas } from '../api/client';
import Access from '../pages/access/Access.svelte';
import Alerts from '../pages/alerts/Alerts.svelte';
import Approvals from '../pages/approvals/Approvals.svelte';
import Calendar from '../pages/calendars/Calendar.svelte';
import Calendars from '../pages/calendars/Calendars.svelte';
import Cluster from '../pages/cluster/Cluster.svelte';
import Events from '../pages/events/Events.svelte';
import Machines from '../pages/machines/Machines.svelte';
import Overview from '../pages/overview/Overview.svelte';
import StuckRuns from '../pages/overview/StuckRuns.svelte';
import Queue from '../pages/queues/Queue.svelte';
import Queues from '../pages/queues/Queues.svelte';
import Run from '../pages/run/Run.svelte';
import Runs from '../pages/runs/Runs.svelte';
import NewTask from '../pages/task/NewTask.svelte';
import Task from '../pages/task/Task.svelte';
import Tasks from '../pages/tasks/Tasks.svelte';

export type Section = {
  path: string;
  name: string;
  /** A section without an icon is not in the menu. */
  icon?: IconNode;
  requires?: Schemas['Right'];
  list: Component;
  item?: Component<{ name: string }>;
};

export const SECTIONS: Section[] = [
  { path: 'overview', name: 'Overview', icon: LayoutDashboard, requires: 'read', list: Overview },
  { path: 'stuck-runs', name: 'Stuck runs', requires: 'read', list: StuckRuns },
  { path: 'tasks', name: 'Tasks', icon: CalendarClock, requires: 'read', list: Tasks, item: Task },
  { path: 'new-task', name: 'New task', requires: 'write', list: NewTask },
  { path: 'runs', name: 'Runs', icon: Activity, requires: 'read', list: Runs, item: Run },
  { path: 'approvals', name: 'Approvals', icon: UserCheck, requires: 'read', list: Approvals },
  { path: 'queues', name: 'Queues', icon: Inbox, requires: 'read', list: Queues, item: Queue },
  { path: 'machines', name: 'Machines', icon: Monitor, requires: 'read', list: Machines },
  { path: 'calendars', name: 'Calendars', icon: CalendarDays, requires: 'read', list: Calendars, item: Calendar },
  { path: 'events', name: 'Events', icon: Radio, requires: 'read', list: Events },
  { path: 'alerts', name: 'Alerts', icon: Bell, requires: 'read', list: Alerts, item: Alerts },
  { path: 'cluster', name: 'Cluster', icon: Server, requires: 'observe', list: Cluster },
  { path: 'access', name: 'Access', icon: KeyRound, list: Access },
];
