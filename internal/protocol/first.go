//go:build protocolfirst

package protocol

// highest is Level1 in a build with the tag protocolfirst. Tests start clusters with such a build, and then upgrade
// them.
const highest = Level1
