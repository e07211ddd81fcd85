//go:build chaos

package node

import "github.com/flotilla-kv/flotilla/internal/testkit/chaos"

// newEnvironment returns an environment with the faults that a test has set.
func newEnvironment() (environment, error) {
	n, err := chaos.Open()
	if err != nil {
		return environment{}, err
	}
	return environment{fs: n.FS(), clock: n.Clock, dial: n.Dial}, nil
}
