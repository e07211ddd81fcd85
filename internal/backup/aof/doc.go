// Package aof reads the append-only files of Redis and Valkey. It does no I/O.
//
// Since Redis 7.0, an AOF is a directory. Its manifest lists at most one base file, and then the incremental files in
// the order in which they were written:
//
//	file appendonly.aof.2.base.rdb seq 2 type b
//	file appendonly.aof.2.incr.aof seq 2 type i
//
// The base is an RDB file or a log, and each incremental file is a log. Before 7.0, an AOF was a single log, which may
// follow an RDB preamble. Such a file becomes the base when its server is upgraded.
//
// A log holds commands as a client sends them, and annotations: lines that begin with #. Each log begins in database 0.
// It has no checksum and no end mark, so a log that was cut between two commands looks complete.
package aof
