// Package compat tests that what the latest release offers still works, because users' programs, scripts and dashboards
// rely on it. If users gain from removing something, delete its line here, and put the upgrade step into the changelog.
//
// The directory of the latest release, such as v0_8, holds lists of what that release offers:
//
//   - commands.txt: commands, numbers of arguments, and flags with type and default.
//   - json.txt: the fields that commands print with -o json.
//   - wire.txt: RPCs, messages and enums of the .proto files.
//   - metrics.txt: series with type and labels.
//
// The tests of commands and JSON are in cmd/flotilla. [Offers.Compare] says how the lists are recorded.
//
// The Go API has no list. The module in the folder goapi compares it with the commit of that release ("make api").
package compat
