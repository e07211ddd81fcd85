//go:build chaos

package chaos

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// Environment is the environment variable with the path of a node's settings.
const Environment = "FLOTILLA_CHAOS"

// Settings are the faults of one node. The zero value has none.
type Settings struct {
	// Number must be different for each change of the settings.
	Number int64
	// Dial maps gRPC addresses to the addresses to connect to instead.
	Dial map[string]string
	// ClockOffset shifts the wall clock by whole seconds. As after a real clock jump, the monotonic
	// clock is not affected.
	ClockOffset time.Duration
	// ClockRate is the speed of both clocks; 0 stands for 1.
	ClockRate float64
	// SyncDelay is added to each sync.
	SyncDelay time.Duration
	// DiskStalled blocks all operations on the disk, including reads, until it is false again.
	DiskStalled bool
	// SyncFails makes each sync fail with EIO, and DiskFull each write with ENOSPC.
	SyncFails, DiskFull bool
	// Panics makes the next sync panic, as a bug would.
	Panics bool
}

// Write atomically replaces the settings in a file.
func (s Settings) Write(path string) error {
	encoded, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if err := os.WriteFile(path+".new", encoded, 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// Read reads the settings from a file.
func Read(path string) (s Settings, err error) {
	encoded, err := os.ReadFile(path)
	if err != nil {
		return s, err
	}
	if err := json.Unmarshal(encoded, &s); err != nil {
		return s, fmt.Errorf("%s: %w", path, err)
	}
	s.ClockRate = cmp.Or(s.ClockRate, 1)
	return s, nil
}

// takenSuffix is the suffix of the file into which a node writes the number of the settings that it
// has applied.
const takenSuffix = ".taken"

// Taken returns the number of the settings that the node has applied last, or 0 if there are none.
func Taken(path string) int64 {
	text, err := os.ReadFile(path + takenSuffix)
	if err != nil {
		return 0
	}
	number, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
	if err != nil {
		// The node is writing the file right now.
		return 0
	}
	return number
}
