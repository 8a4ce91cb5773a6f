import type { Schemas } from '../../api/client';
import { toneOf, type Tone } from '../../format/states';

export type Step = Schemas['StepView'];

/** Returns a step's state, with a wait for a signal as a state of its own. */
export function stateOf(step: Step): string {
  return step.awaits_signal ? 'awaiting_signal' : step.state;
}

export function toneOfStep(step: Step): Tone {
  return step.awaits_signal ? 'warning' : step.state === 'blocked' ? 'neutral' : toneOf(step.state);
}

/** Returns the step that a visitor most likely came for. */
export function mostUrgent(steps: Step[]): Step | undefined {
  const first = (state: string): Step | undefined => steps.find((step) => stateOf(step) === state);
  return first('awaiting_signal') ?? first('failed') ?? first('running') ?? steps[0];
}
