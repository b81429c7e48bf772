"""Ingresses, HTTPRoutes and Gateways: their model, how they are read, and which rule and controller take a request."""
