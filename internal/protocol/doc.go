// Package protocol defines feature levels. They let a cluster upgrade to a new release
// without downtime.
//
// The feature level of a cluster is a number that the config group keeps and that only
// rises. It determines what nodes may write for each other and for later starts: the kinds
// of log entries, what applying them does, and the formats of files. A build supports all
// levels from [Lowest] to [Highest]. So nodes of different releases work together at the
// level that all of them support. The level rises when an operator finishes the upgrade:
//
//  1. Every node prepares for the new level; see [Levels]. It marks its files, so that older builds
//     refuse them, and refuses nodes whose builds do not support the level.
//  2. The config group raises the level of the cluster. Each replica group then raises its own with
//     an entry in its log.
//
// When two nodes meet, each sends the highest level that its build supports and the one that it is
// prepared for. They refuse each other if one is prepared for a level that the other does not
// support; see [Check].
//
// A build applies the entries of all levels, but serves only from [Serving] on. A cluster with older data raises
// itself to that level when it first starts; see shardctrler/olddata.go and shardkv/gate.go. So only code that
// applies entries or reads files may know a lower level.
//
// # What needs a level
//
// A change needs a new level if a build of the last release would misread, refuse or apply
// differently what this build writes: a new kind of log entry or command, another effect of an
// existing one, another layout of a file or a snapshot. To make such a change:
//
//  1. If a published release already has the level [Highest], add a level to the constants, with a list of its
//     changes. Raise Highest, and enter the next release in the map releases. Otherwise add to the list of Highest.
//  2. Keep reading the data of all levels. Old entries stay in logs, so what applying them does at a lower level must
//     never change.
//  3. Write the new thing only if the state that it changes has the level. A replica group and the
//     config group store their level in their state. Never ask the node for its level: replicas on
//     different nodes must do the same.
//
// Changes that older builds can ignore, such as a new field in a message, need no level.
package protocol
