//go:build chaos

package node

import "github.com/flotilla-kv/flotilla/internal/testkit/chaos"

// lookAround returns the surroundings, with the faults that a test has set.
func lookAround() (surroundings, error) {
	n, err := chaos.Open()
	if err != nil {
		return surroundings{}, err
	}
	return surroundings{fs: n.FS(), clock: n.Clock, dial: n.Dial, leaseReads: n.LeaseReads()}, nil
}
