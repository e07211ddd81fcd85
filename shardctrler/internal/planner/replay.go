package planner

import (
	"fmt"
	"reflect"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// Replay makes the decision again from the stored inputs. It describes how the result differs from the stored decision,
// or returns "" if they are the same. It does not compare reasons, because another release may word them differently.
func Replay(d *topology.Decision) (difference string, err error) {
	inputs, err := topology.DecodeInputs(d.Inputs)
	if err != nil {
		return "", err
	}
	if d.Order != nil {
		return replayOrder(d, inputs)
	}
	if !inputs.State.Has(protocol.Serving) {
		return "", fmt.Errorf("it was made at feature level %d, and this release plans only from level %d on", inputs.State.FeatureLevel(), protocol.Serving)
	}
	planned := Plan(inputs.State, inputs.Observed)
	for i := range max(len(planned), len(d.Planned)) {
		switch {
		case i >= len(planned):
			return fmt.Sprintf("operation %d of %d would not be planned: %s: %s", i+1, len(d.Planned), d.Planned[i].Body.Kind(), d.Planned[i].Reason), nil
		case i >= len(d.Planned):
			return fmt.Sprintf("another operation would be planned: %s: %s", planned[i].Body.Kind(), planned[i].Reason), nil
		case !reflect.DeepEqual(planned[i].Body, d.Planned[i].Body):
			return fmt.Sprintf("operation %d of %d was %s (%s) and is %s (%s)", i+1, len(d.Planned),
				d.Planned[i].Body.Kind(), d.Planned[i].Reason, planned[i].Body.Kind(), planned[i].Reason), nil
		}
	}
	return "", nil
}

func replayOrder(d *topology.Decision, inputs topology.DecisionInputs) (difference string, err error) {
	c, err := topology.DecodeCommand(d.Order)
	if err != nil {
		return "", err
	}
	after, answers := topology.Apply(inputs.State, inputs.State.Applied+1, d.Time, []topology.Command{c})
	if refusal, ok := answers[0].(error); ok {
		return fmt.Sprintf("the order would be refused: %v", refusal), nil
	}
	if after.Digest() != d.Digest {
		return "the order would lead to another state", nil
	}
	return "", nil
}
