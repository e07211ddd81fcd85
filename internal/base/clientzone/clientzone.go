package clientzone

import (
	"os"
	"strings"
)

// Env is the environment variable with the zone.
const Env = "FLOTILLA_CLIENT_ZONE"

// FromEnv returns the zone, or "" if there is none. It drops white space around the value, such as the end of a line
// from a file. A value that is not UTF-8 matches no node's zone, which the client warns of.
func FromEnv() string { return strings.TrimSpace(strings.ToValidUTF8(os.Getenv(Env), "\ufffd")) }
