// Package repository keeps backups in a directory or in an S3 bucket. It stores streams of bytes and
// named records in JSON. It does not know what they mean.
//
// A stream is split into pieces of 1 to 8 MiB by content-defined chunking: if bytes are inserted or removed, only the
// pieces around them change. A piece is an immutable file named after the hash of its content, so a backup stores only
// new pieces. A record lists the pieces of a backup's streams. Pieces that no record refers to are garbage, which Sweep
// removes.
//
// # Files
//
//	flotilla-backup.json          version of the format, salt of the keys
//	records/NAME                  a record
//	pieces/ab/cdef...             a piece of a stream; the path ends in the 64 hex digits of its name
//	pieces/ab/cdef...-SUFFIX      a piece that was stored without the lock; SUFFIX has 16 hex digits
//	lists/ab/cdef...              the paths of a long stream's pieces, one per line; stored like a piece
//	locks/backup/ID               the lock of a running backup; empty if it was released but could not be deleted
//	owners/00000001               an owner of the repository; the highest number is the current owner
//	incomplete/ID                 a file that is being written (only in directories)
//
// Records, locks, owners and flotilla-backup.json have two lines. The first is JSON. The second is a hex SHA-256 over
// the file's path, a newline and the JSON. A record refers to a stream in one of these forms:
//
//	{"bytes": 12345678, "pieces": ["pieces/ab/cdef...", ...]}
//	{"bytes": 987654321098, "lists": ["lists/01/2345...", ...]}
//
// A piece is compressed with zstd, and its name is the SHA-256 of its content. In an unencrypted repository, this
// command prints a stream of the first form:
//
//	head -n 1 records/NAME | jq -r '.SOMEWHERE.pieces[]' | xargs -n 1 zstd -dc
//
// # Encryption
//
// Keys are derived with HKDF-SHA256. The inputs are the user's key without trailing line breaks, the salt exactly as
// written in flotilla-backup.json, and these info strings:
//
//	"flotilla backup data"     AES-256-GCM
//	"flotilla backup names"    HMAC-SHA256, which replaces SHA-256 in the names of pieces
//	"flotilla backup split"    selects the split points, so that the sizes of pieces do not reveal their content
//	"flotilla backup check"    stored in flotilla-backup.json in hex, to detect a wrong key
//
// A file consists of a 12-byte nonce, the encrypted content, and a 16-byte tag. Pieces are compressed before they are
// encrypted. The file's path is the additional authenticated data, so files cannot be swapped. Anyone with write access
// to the repository can still delete backups or bring back old ones. Sizes, times and record names are not secret.
//
// # Buckets
//
//	s3://BUCKET/PREFIX?endpoint=https://HOST:PORT&region=REGION&style=virtual&credentials=instance
//
//	endpoint       default: AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, then AWS itself
//	region         default: AWS_REGION, AWS_DEFAULT_REGION, then the server is asked
//	style          virtual for https://BUCKET.HOST, path for https://HOST/BUCKET; default: what is usual for the server
//	credentials    default: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, then ~/.aws/credentials;
//	               "instance" adds the cloud instance's credentials as the last choice
//
// # Several processes
//
// Only one backup runs at a time. It holds the lock, a file that it rewrites every 20 seconds. If the process is
// killed, the lock expires after 3 minutes. All times come from the file server, so clocks need not agree. The file
// also identifies the holder's process, so another process on the same machine sees at once whether the holder is
// alive.
//
// Only the holder of the lock may reuse or remove existing pieces. Other processes, such as a continuous archive, can
// still write streams. Their pieces get unique names, and Sweep spares them for an hour, which leaves time to save
// their record. Such a process holds a separate lock (LockAs), which expires after a minute. If the process was
// suspended or cut off, it abandons its writes before that lock expires, so two holders never write at the same time.
//
// # What it refuses
//
// The package refuses a directory or prefix that contains other files, a repository of a newer version, a wrong or
// missing key, and a second record with the same name. In these cases it changes nothing. Every read is verified, and
// an error names the missing or damaged file. The next backup replaces a damaged piece if its content still exists. In
// a bucket, the piece must be deleted first.
//
// An open repository stores nothing once flotilla-backup.json is gone or has changed. It checks that before each record,
// owner and lock, and once a second before pieces.
package repository
