package nodename

import (
	"strconv"
	"strings"
)

// Replaced returns the changed name of the node with the given name and ID, such as "n3.replaced-3".
func Replaced(name string, id uint64) string { return name + suffix(id) }

// Original returns the name with which a node was started, and whether the cluster has changed it.
func Original(name string, id uint64) (original string, isReplaced bool) {
	return strings.CutSuffix(name, suffix(id))
}

func suffix(id uint64) string { return ".replaced-" + strconv.FormatUint(id, 10) }
