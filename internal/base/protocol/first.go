//go:build protocolfirst

package protocol

// highest makes a build that supports only the first feature level. The tests upgrade its clusters.
const highest = Level1
