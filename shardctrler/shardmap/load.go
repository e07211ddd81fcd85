package shardmap

// LoadBytes is the number of bytes that cost a node about as much as a request.
const LoadBytes = 4 << 10

// Load combines operations and bytes per second into one number. Each operation counts as 1, and so does every
// LoadBytes of data. The planner balances groups by this number.
func Load(reads, writes, bytes uint64) uint64 { return reads + writes + bytes/LoadBytes }
