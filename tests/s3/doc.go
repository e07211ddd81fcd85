// Package s3 tests internal/backup/repository against two S3 servers: a small in-memory fake, and a real one that
// stores objects in a directory. A proxy in front of them delays, refuses, truncates and loses responses. The package
// is a separate module, because the servers have many dependencies.
//
//	make run NAME=s3
package s3
