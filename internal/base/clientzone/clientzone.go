package clientzone

import (
	"os"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/textfile"
)

// Env is the environment variable with the zone.
const Env = "FLOTILLA_CLIENT_ZONE"

// FromEnv returns the zone, or "" if there is none. It drops white space around the value, such as the end of a line
// from a file. Like a node's --zone, a value that is not UTF-8 is read as Latin-1.
func FromEnv() string { return strings.TrimSpace(textfile.ToUTF8(os.Getenv(Env))) }
