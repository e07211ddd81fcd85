package moves

import "github.com/flotilla-kv/flotilla/internal/base/copyrate"

// pace returns the limiter for the pages of this import. An importer that belongs to no Importers has no limit.
func (v *Importer) pace() *copyrate.Limiter {
	if v.rate == nil {
		v.rate = new(copyrate.Limiter)
	}
	return v.rate
}

// SetRate limits the total copy rate of all imports, including running ones. 0 means no limit.
func (m *Importers) SetRate(bytesPerSecond int64) {
	if bytesPerSecond != m.pace.BytesPerSecond {
		m.pace = copyrate.Limiter{BytesPerSecond: bytesPerSecond}
	}
}
