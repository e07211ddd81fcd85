package moves

import "github.com/flotilla-kv/flotilla/internal/base/copyrate"

// copyBytesPerSecond is the default rate at which a move copies a shard, and later fetches it again to verify the copy.
// It leaves most of the disk and network bandwidth to clients.
const copyBytesPerSecond = 64 << 20

// pace returns the limiter for the pages of this import.
func (v *Importer) pace() *copyrate.Limiter {
	if v.sharedPace != nil && v.sharedPace.BytesPerSecond > 0 {
		return v.sharedPace
	}
	v.ownPace.BytesPerSecond = copyBytesPerSecond
	return &v.ownPace
}

// SetRate limits the total copy rate of all imports, including running ones. 0 restores the default limit per import.
func (m *Importers) SetRate(bytesPerSecond int64) {
	if bytesPerSecond != m.pace.BytesPerSecond {
		m.pace = copyrate.Limiter{BytesPerSecond: bytesPerSecond}
	}
}
