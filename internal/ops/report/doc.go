// Package report judges what a cluster says about itself, and puts it into words and JSON.
//
// [Judge] is the only judgement of health. flotilla status, its flag --check, the page and the metrics show its result,
// and add nothing of their own. [CanStop] and [SurvivalOf] make promises about failures. All three are pure functions
// of a status. docs/decisions/0036 gives the reasons.
package report
