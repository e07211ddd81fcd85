// Package pebblefiles has all that the state store assumes about Pebble beyond its promises: the formats and names of
// its files, the texts of its errors, the names of its functions, and the failures that it mishandles.
//
// Files opens a Pebble store. It supplies the file system and the event listener that Pebble must use, and
// it reads tables and blob files without Pebble's cache.
//
// # Contract
//
//   - A read of a damaged block fails with an error for which IsDamage is true. If Pebble made the read, the
//     DamageHandler gets a report, or the store stops if it does not survive damage.
//   - Locate returns the keys that a damaged file has lost. It changes nothing.
//   - If Pebble would panic or lose data by continuing, the store stops, and Pebble's goroutine is blocked forever.
//
// Open and CheckManifest refuse a store whose manifest may have lost records, because Pebble would delete the newer
// files. The package does not decide what happens to damaged data. It marks no replica and cuts out no span.
//
// # Upgrading Pebble
//
// The tests of this package run the real Pebble, and fail if one of these has changed:
//
//   - The names of functions on the stack (calledBy).
//   - The texts of two errors and of a stall (texts.go).
//   - The names of files, and the categories of writes (names.go).
//   - The format of the manifest (CheckManifest), of tables (Files.Locate), of blob files (checkedBlob, BlobReader) and
//     of batches (BatchBytes).
//
// No test proves the following, so another one fails for each new version until you have checked them:
//
//   - An excise reads the blocks at both ends of its range, and silently drops the rest of a table if that fails
//     (Files.DamageAtEnds). An ingest that splits a table does the same (CheckSplit).
//   - A failed compaction is reported under Pebble's lock. A compaction of level 0 is repeated at once. At
//     any other level, Pebble avoids the failed range for five minutes, even after the repair
//     (listenForDamage).
//   - A snapshot must not be made or closed during an excise (ExciseGate). A marker is moved without the syncs that a
//     power cut needs (markerFS). A later version may make both guards unnecessary.
//   - The failures of blob files that Pebble mishandles (blobFS), and its list of live files (pinVersion).
//   - Package disk takes the files that end in .sst or .blob for those that Pebble writes again after a full disk.
package pebblefiles
