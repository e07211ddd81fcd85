// Package planfile reads the file of flotilla shard move --file, which assigns shards to groups.
//
// A plan is a table or JSON. Wherever it names a shard, it may name a list such as 0-63,100.
//
// A table is CSV with one row for each assignment. Commas, semicolons, tabs or spaces separate its cells, and # begins a
// comment. Without a header, a row has a shard and then a group, and may have its own separator. A header names the
// columns, which may then have any order and number. So the output of flotilla shard list is a plan. Titles above a header
// are skipped.
//
// JSON is a list of objects with the fields shard and group, a list of pairs, or an object whose keys are shards. Such a
// list may also be the field shards of an object, as in the output of flotilla plan and flotilla config show.
//
// The package refuses whatever could mean two things, and names the line. Examples are 1,024, a shard with two groups, and
// a number in an unknown column, which may be the new group.
package planfile
