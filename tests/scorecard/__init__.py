"""Mixed workloads that judge the fair order. The benchmark ``simulate`` runs them at full size."""
