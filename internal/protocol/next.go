//go:build protocolnext

package protocol

// requiresNextLevel makes a build that requires a level that does not exist yet. The tests run it together with
// an ordinary build, and check that they refuse each other.
const requiresNextLevel = true
