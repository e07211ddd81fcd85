// Package archives tracks which parts of its logs a node must keep for archives.
//
// An archive is a continuous backup, which reads the logs of the groups. It reports how much of each log it has stored. A
// [Tracker] remembers these reports, tells the host what to keep, and knows how late each archive is.
//
// # What it refuses
//
// An archive cannot fill a node's disk or memory: the kept log has a limit ([LogLimit]), the log is not kept for an archive
// that has stopped reporting, and only a few archives are remembered.
package archives
