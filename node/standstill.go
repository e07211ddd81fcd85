package node

// standstillReason returns what the node waits for if a part of its host makes no progress, or "" if all
// parts do. Node.waitReasons must check it first, because other checks may depend on the stuck part and
// block.
func (n *Node) standstillReason() string {
	host := n.host.Load()
	if host == nil {
		return ""
	}
	stuckPart := host.Stuck()
	if stuckPart == "" {
		return ""
	}
	return stuckPart + " to make progress; other nodes lead its groups meanwhile"
}
