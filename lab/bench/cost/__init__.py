"""What a speaker costs in CPU time, memory and throughput."""
