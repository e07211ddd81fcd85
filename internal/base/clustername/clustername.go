package clustername

import (
	"fmt"
	"regexp"
	"strings"
)

const (
	// None is the value of the setting cluster-name for a cluster without a name. No cluster can have it as its name.
	None = "none"
	// Syntax describes the valid names to users. The length suffices for a namespace and a name in Kubernetes.
	Syntax = "up to 128 letters, digits and characters of -_.:/"
	// Env is the environment variable for the flag --cluster-name.
	Env = "FLOTILLA_CLUSTER_NAME"
)

var valid = regexp.MustCompile(`^[-_.:/0-9A-Za-z]{0,128}$`)

// Check returns an error unless name is valid. The empty name is valid, and means that there is none.
func Check(name string) error {
	switch {
	case strings.EqualFold(name, None):
		return fmt.Errorf("the cluster name %q is reserved: choose another, or give no name", name)
	case !valid.MatchString(name):
		return fmt.Errorf("the cluster name %.140q: want %s", name, Syntax)
	}
	return nil
}

// Differ reports whether two names contradict each other. The empty name fits any other.
func Differ(a, b string) bool { return a != "" && b != "" && a != b }
