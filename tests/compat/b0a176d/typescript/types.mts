// Compiles only while the SDK exports these types of release 0.6.
import type { Schemas as S } from 'campanile';

export type Released = [
  S.Absence, S.AbsentWorker, S.AbsentWorkers, S.AttemptStart, S.CalledBy, S.ClaimedJournal, S.Durable, S.GivenUp,
  S.LeftOut, S.MachineReport, S.MachineRun, S.MachineStatus, S.MachineView, S.PageTaskStorage, S.PlannedStep,
  S.PurgedRuns, S.RetryPlan, S.RunSteps, S.RunStepsResult, S.SettleRequest, S.SignalWait, S.StaleResult, S.StepReport,
  S.StepsRequest, S.StepsResponse, S.TaskStorage, S.UnsettledWork, S.FailureKind, S.PurgeRunsRequest,
];
