//go:build long

package pipelines

import "testing"

func TestLongTheGuaranteesHold(t *testing.T) { TestTheGuaranteesHold(t) }
