// Package report evaluates the status of a cluster, and formats the result as text and JSON.
//
// [Judge] is the only judgement of health. flotilla status, its flag --check, the web page and the metrics show its
// result, and add no rules of their own. [CanStop] and [SurvivalOf] say which failures the cluster tolerates. All three
// are pure functions of a status.
//
// Separate rules would contradict each other, and a verdict of the config group would be missing when it matters most.
// The flag --check guards rolling restarts, so it fails only if data is not served, redundancy is reduced, or a restart
// would fail. Work is judged by its progress, never by its age. A promise assumes the worst about what is unknown.
//
// A concern is a problem or a warning. Only a problem makes flotilla status --check fail. A closed state is the reason why a
// group does not serve clients as usual: a restore, an import, a freeze, or being part of a standby. A group is born
// once it knows which shards it has. A node's vitals are its own measurements, such as its memory use.
package report
