package topology

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// locationsMax limits the backup locations that are remembered, because some scripts use a new one each time. The one
// that was used longest ago is forgotten first. Changing the limit needs a new feature level.
const locationsMax = 4_096

// RememberLocation notes that a location has a backup of the cluster. It may be repeated, and needs feature level 9. Its
// result is nil.
type RememberLocation struct {
	// Digest is the shardmap.NameDigest of the location's name.
	Digest uint64
}

func (RememberLocation) tag() byte { return tagRememberLocation }

// RemembersLocation reports whether the cluster has stored a backup at the location with this name.
func RemembersLocation(s *State, name string) bool {
	return slices.Contains(s.locations, shardmap.NameDigest(name))
}

// Changes reports whether the command would change the state. A location is renewed only when it is halfway to being
// forgotten, so that most backups need no log entry.
func (c RememberLocation) Changes(s *State) bool {
	recent := s.locations[max(0, len(s.locations)-locationsMax/2):]
	return s.Has(protocol.Level9) && !slices.Contains(recent, c.Digest)
}

func (c RememberLocation) applyTo(d *draft) {
	if !c.Changes(&d.State) {
		return
	}
	others := slices.DeleteFunc(slices.Clone(d.locations), func(digest uint64) bool { return digest == c.Digest })
	d.locations = append(others[max(0, len(others)+1-locationsMax):], c.Digest)
	d.touched[recordKey{kind: recordLocations}] = true
}
