// Package backupjob runs flotilla backup create and flotilla backup archive.
//
// Package backup copies a cluster and defines the records. This package adds the policy around it: it locks the
// location, refuses a backup that would do harm, applies the retention period, frees space when the location is full,
// and joins an archive's small records. [OpenLocation] refuses a location that has lost its backups. A [Creation] makes
// one backup. An [Archiver] keeps saving records until it is stopped.
//
// A location is the directory or S3 prefix that holds backups. A record describes one backup there, or one interval of
// an archive, which stores the cluster's writes continuously. A record's Cut is the point in time that it restores.
package backupjob
