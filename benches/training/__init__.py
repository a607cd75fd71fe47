"""The build with profile-guided optimisation, and the load that trains it."""
