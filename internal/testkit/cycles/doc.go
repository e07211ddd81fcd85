// Package cycles tests whether transactions on many keys are serializable, and whether those with the same
// [Txn.Client] also respect real time. With one Client for all, that is strict serializability.
//
// [Check] takes a whole history,
// looks for an order of all transactions that explains every result, and names the anomaly if there is none. It
// finds the isolation anomalies of Adya's classification (G0, G1 and G2), as Jepsen's checker Elle does: it derives
// dependencies between transactions from their results, and looks for a cycle among them. Real-time order is
// required only between transactions with the same [Txn.Client].
//
// # What is recorded
//
// A key is either a list, to which transactions append, or a register, which they overwrite. Lists reveal the most.
// Every element is appended once, and ends in a comma. So each read shows which transactions came before it, and in
// which order. Registers reveal less: a result has the version that was written or read, and a higher version was
// written later.
//
// The checker raises no false alarms, and does not try out orders: a history of 100,000 operations takes less
// than a second. But it learns the order of appends only from reads, so end a history with a read of all keys.
//
// # Anomalies
//
//	G0               writes of transactions are interleaved
//	G1a              a read returns what an aborted transaction wrote
//	G1b              a read returns an intermediate value, which the writing transaction later overwrote
//	G1c              transactions saw each other's writes
//	G-single         a transaction saw some effects of another one and missed others
//	G2               transactions missed each other's writes
//	...-realtime     the same, but only because one transaction had ended when another one began
//	internal         a transaction does not read what it has just written
//	order            two reads of a list have no common order, or two writes have the same version
//	repeated         an element is in a list twice
//	unwritten        no client wrote what was read
package cycles
