// Package s3 tests internal/ops/backup/repository on S3 servers: a small one in memory, and a real one
// that keeps objects in a directory. Between them and the client is a proxy that delays, refuses, cuts
// and loses answers. It is a module of its own, because the servers bring many others.
//
//	make s3
package s3
