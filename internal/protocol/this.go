//go:build !protocolnext

package protocol

// requiresNextLevel is set only by the build tag protocolnext.
const requiresNextLevel = false
