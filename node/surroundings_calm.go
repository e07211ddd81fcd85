//go:build !chaos

package node

// newEnvironment returns the real environment.
func newEnvironment() (environment, error) { return environment{}, nil }
