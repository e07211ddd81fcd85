// Package report evaluates the status of a cluster, and formats the result as text and JSON.
//
// [Judge] is the only judgement of health. flotilla status, its flag --check, the web page and the metrics show its
// result, and add no rules of their own. [CanStop] and [SurvivalOf] say which failures the cluster tolerates. All three
// are pure functions of a status. docs/decisions/0036 gives the reasons.
package report
