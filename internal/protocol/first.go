//go:build protocolfirst

package protocol

// highest is Serving in a build with the tag protocolfirst. Tests start clusters with such a build, and then upgrade
// them.
const highest = Serving
