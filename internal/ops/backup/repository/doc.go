// Package repository keeps backups in a directory or in an S3 bucket. It stores streams of bytes and
// named records in JSON. It does not know what they mean.
//
// A stream is split into pieces of 1 to 8 MiB. The content decides where: if bytes are inserted or
// removed, only the pieces around them change. A piece is a file that is named by its content and
// never changes, so a backup stores only what no earlier one has. A record names the pieces of its
// streams and makes them a backup: without it, they are garbage that Sweep removes.
//
// # Files
//
//	flotilla-backup.json          version of the format, salt of the keys
//	records/NAME                  a record
//	pieces/ab/cdef...             a piece of a stream; the path ends in the 64 hex digits of its name
//	pieces/ab/cdef...-SUFFIX      a piece that was stored without the lock, 16 hex digits more
//	lists/ab/cdef...              the paths of a long stream's pieces, one a line; stored as pieces are
//	locks/backup/ID               a running backup; empty: it has ended, and could not delete the file
//	owners/00000001               to whom the repository belongs. The last one counts
//	incomplete/ID                 a file that is being written (only in directories)
//
// Records, locks, owners and flotilla-backup.json have two lines: the JSON, and the SHA-256 of the file's
// path, a newline and the JSON, in hex. A stream stands in a record as
//
//	{"bytes": 12345678, "pieces": ["pieces/ab/cdef...", ...]}
//	{"bytes": 987654321098, "lists": ["lists/01/2345...", ...]}
//
// A piece is compressed with zstd, and its name is the SHA-256 of its content. This writes a short
// stream of a repository that is not encrypted to the standard output:
//
//	head -n 1 records/NAME | jq -r '.SOMEWHERE.pieces[]' | xargs -n 1 zstd -dc
//
// # Encryption
//
// The keys are derived with HKDF-SHA256 from the user's key without the line ends behind it, the salt
// in flotilla-backup.json as it stands there, and these infos:
//
//	"flotilla backup data"     AES-256-GCM
//	"flotilla backup names"    HMAC-SHA256 of the content, which is the name of a piece instead of the SHA-256
//	"flotilla backup split"    where streams are split, so that the sizes of the pieces do not tell what they have
//	"flotilla backup check"    stands in flotilla-backup.json in hex, so that a wrong key is noticed
//
// A file has a nonce of 12 bytes, the encrypted content (of a piece: after compression), and a tag
// of 16 bytes. The path of the file is the additional data, so files cannot be exchanged. Who can write
// to the repository can delete backups or bring back old ones. Sizes, times and the names of records
// are not secret.
//
// # Buckets
//
//	s3://BUCKET/PREFIX?endpoint=https://HOST:PORT&region=REGION&style=virtual&credentials=instance
//
//	endpoint       default: AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, then AWS itself
//	region         default: AWS_REGION, AWS_DEFAULT_REGION, then the server is asked
//	style          virtual for https://BUCKET.HOST, path for https://HOST/BUCKET; default: what is usual for the server
//	credentials    instance also asks the cloud, after AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and ~/.aws/credentials
//
// # Several processes
//
// One backup runs at a time: it holds the lock, a file that it writes anew every 20 seconds. If the
// process is killed, the lock ends after 3 minutes. All times are those of the file server, so clocks
// need not agree. The file names the process, too: a process on the same machine sees at once whether
// that still runs.
//
// Only the holder of the lock may use pieces that are already there, and only it may remove any.
// Others can still write streams, as an archive does that runs all the time. Their pieces have names
// that no other process uses, and Sweep leaves them alone for an hour, in which their record is saved. Such
// a process holds a lock for its own purpose (LockAs), which ends after a minute. It then notices if it
// slept or was cut off for too long. It gives up what it is storing before the lock ends, so two
// holders never write at the same time.
//
// # What it refuses
//
// A directory or prefix that has other files, a repository of a newer version, a wrong or missing
// key, and a second record of the same name. It changes nothing then. Each read checks what it gets,
// and an error names the file that is missing or damaged. The next backup stores a damaged piece again
// if the content still exists. In a bucket, the piece must be deleted first.
package repository
