//go:build !protocolnext

package protocol

// next is set only by the build tag protocolnext.
const next = false
