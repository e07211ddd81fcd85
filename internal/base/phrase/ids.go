package phrase

import (
	"fmt"
	"strings"
)

// IDs formats ascending IDs, and shortens three or more consecutive ones to first-last. The config group stores the
// result in its events, so it must not change.
func IDs[T ~uint64](ids []T) string {
	var parts []string
	for i := 0; i < len(ids); {
		j := i
		for j+1 < len(ids) && ids[j+1] == ids[j]+1 {
			j++
		}
		if j > i+1 {
			parts = append(parts, fmt.Sprintf("%d-%d", ids[i], ids[j]))
		} else {
			for _, id := range ids[i : j+1] {
				parts = append(parts, fmt.Sprint(uint64(id)))
			}
		}
		i = j + 1
	}
	return strings.Join(parts, " ")
}
