import type { Schemas } from '../../api/client';
import { toneOf, type Tone } from '../../format/states';

export type Step = Schemas['StepView'];

/** Returns a step's state, with states of their own for undone work, the kinds of waits and a function's failures. */
export function stateOf(step: Step): string {
  if (step.awaits_signal) return 'awaiting_signal';
  if (step.state === 'succeeded' && step.undo?.state === 'succeeded') return 'undone';
  if (step.kind) {
    if (step.outcome_unknown) return 'in_doubt';
    if (step.handled) return 'handled';
    return step.kind === 'sleep' && step.state === 'running' ? 'sleeping' : step.state;
  }
  // Only the explanation tells this wait from other running steps.
  return step.why?.startsWith('it waits for an event of type ') ? 'awaiting_event' : step.state;
}

export function toneOfStep(step: Step): Tone {
  if (['awaiting_signal', 'in_doubt'].includes(stateOf(step))) return 'warning';
  return step.handled || ['blocked', 'undone'].includes(stateOf(step)) ? 'neutral' : toneOf(step.state);
}

const URGENT_STATES = ['awaiting_signal', 'in_doubt', 'failed', 'running', 'awaiting_event', 'sleeping'];

/** Returns the step that a visitor most likely came for. */
export function mostUrgent(steps: Step[]): Step | undefined {
  const first = (state: string): Step | undefined => steps.find((step) => stateOf(step) === state);
  return URGENT_STATES.map(first).find(Boolean) ?? steps[0];
}
