// Compiles only while the SDK exports every type that release 0.4 added.
import type { Schemas as S } from 'campanile';

export type Released = [
  S.AlertMail, S.AlertTest, S.AppendLogsRequest, S.AppendedLines, S.ApprovalView, S.BodyFormat, S.ClientAuth,
  S.ClientCredentials, S.Finding, S.FinishSignIn, S.HmacAlgorithm, S.HookHmac, S.JobLine, S.KeptMessageView,
  S.LogsAppended, S.MatchSelection, S.MatchState, S.MatchView, S.MessageSelection, S.PageApprovalView, S.PageFinding,
  S.PageKeptMessageView, S.PageMatchView, S.PageSignInProvider, S.ParentRun, S.RejectRequest, S.Repeat,
  S.RescheduleRequest, S.ResumeAction, S.ResumeItem, S.ResumePreview, S.RunLines, S.RunSelection, S.SelectedRun,
  S.SelectedRuns, S.Settled, S.SignInProvider, S.SignInRedirect, S.SourceGap, S.SourceSeek, S.StartSignIn,
];
