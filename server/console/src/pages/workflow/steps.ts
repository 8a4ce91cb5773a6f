import type { Schemas } from '../../api/client';
import { toneOf, type Tone } from '../../format/states';

export type Step = Schemas['StepView'];

/** Returns a step's state, with a wait for a signal or an event as a state of its own. */
export function stateOf(step: Step): string {
  if (step.awaits_signal) return 'awaiting_signal';
  // Only the explanation tells this wait from other running steps.
  return step.why?.startsWith('it waits for an event of type ') ? 'awaiting_event' : step.state;
}

export function toneOfStep(step: Step): Tone {
  return step.awaits_signal ? 'warning' : step.state === 'blocked' ? 'neutral' : toneOf(step.state);
}

/** Returns the step that a visitor most likely came for. */
export function mostUrgent(steps: Step[]): Step | undefined {
  const first = (state: string): Step | undefined => steps.find((step) => stateOf(step) === state);
  return first('awaiting_signal') ?? first('failed') ?? first('running') ?? first('awaiting_event') ?? steps[0];
}
