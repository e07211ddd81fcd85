package releases

// Format is a version of a stored or replicated format, together with the first release that writes it.
type Format struct {
	// Const names the file and the constant that hold the version.
	Const   string
	Version string
	Release string
}

// Formats lists every format version since the first release. The upgrade tests open the directories of all releases
// in All, which ensures that every released format stays readable.
var Formats = []Format{
	{"raft/membership.go membershipVersion", "1", "0.1.0"},
	{"raft/membership.go membershipVersionRecovered", "2", "0.1.0"},
	{"raft/multiraft/entry.go entryVersion", "1", "0.1.0"},
	{"raft/statestore/pebble.go pebbleFormat", "pebble.FormatValueSeparation", "0.1.0"},
	{"raft/statestore/stream.go streamVersion", "1", "0.1.0"},
	{"shardkv/internal/machine/command.go commandVersion", "1", "0.1.0"},
	{"shardkv/internal/machine/record.go storedVersion", "3", "0.1.0"},
	{"shardkv/internal/machine/record.go storedVersionWithLevel", "4", "0.2.0"},
	{"shardctrler/internal/topology/records.go recordVersion", "3", "0.1.0"},
	{"shardctrler/internal/topology/codec_command.go commandVersion", "2", "0.1.0"},
	{"internal/protocol/highest.go highest", "Level2", "0.2.0"}, // the feature level in FORMAT
	{"internal/protocol/highest.go highest", "Level3", "0.3.0"},
	{"internal/protocol/highest.go highest", "Level4", "0.4.0"},
	{"internal/protocol/highest.go highest", "Level5", "0.5.0"},
	{"internal/protocol/highest.go highest", "Level6", "0.6.0"},
	{"internal/protocol/highest.go highest", "Level7", "0.7.0"},
	{"internal/protocol/highest.go highest", "Level8", "0.8.0"},
	{"internal/protocol/highest.go highest", "Level9", "0.9.0"},
}
